"""A real Kubernetes cluster with three machines, for test_kubernetes.py."""

import base64
import json
import logging
import os
import runpy
import shlex
import subprocess
import time
from pathlib import Path

from cluster import BINARY, ROOT, eventually

MACHINES = ROOT / "tests/e2e/machines.sh"
TIMEOUT_S = 200
STORE_PORTS = (2371, 2372, 2373)
"""Of bitacora. etcd has 2379."""


class Kubernetes:
    """Runs shell commands in `directory`, with kubectl and helm for this cluster."""

    def __init__(self, directory: Path, env):
        self.directory = directory
        # A node refuses variables that it does not know.
        self.env = {name: value for name, value in env.items() if not name.startswith("BITACORA_")}
        (directory / "bin").mkdir()
        self.env["PATH"] = f"{directory}/bin:{env['PATH']}"
        self.helm = runpy.run_path(str(ROOT / "deploy/kubernetes/generate.py"))["find_helm"]()

    def run(self, script, stdin=None):
        command = ["bash", "-euo", "pipefail", "-c", script]
        options = {"cwd": self.directory, "env": self.env, "timeout": 2 * TIMEOUT_S}
        return subprocess.run(command, input=stdin or "", capture_output=True, text=True, **options)

    def sh(self, script, stdin=None):
        """Runs a script that must succeed, and returns its output."""
        result = self.run(script, stdin)
        assert result.returncode == 0, f"{script}\n{result.stdout[-2000:]}{result.stderr[-2000:]}"
        return result.stdout

    def wait(self, script, timeout_s=TIMEOUT_S):
        """Waits until a script succeeds. Pauses, because each kubectl takes much CPU time."""
        eventually(script, lambda: self.run(f"({script}) || ! sleep 1").returncode == 0, timeout_s)

    def get(self, what):
        return json.loads(self.sh(f"kubectl get {what} -o json"))

    def script(self, name, text):
        path = self.directory / "bin" / name
        path.write_text(f'#!/bin/sh\nexec {text} "$@"\n')
        path.chmod(0o755)


class Kind(Kubernetes):
    """For hosts without cgroup v1. This way is untested."""

    def start(self):
        logging.warning("this host has no cgroup v1, so the cluster is kind's; that is untested")
        self.env["KUBECONFIG"] = str(self.directory / "kubeconfig")
        self.script("helm", self.helm)
        self.script("bitacora", BINARY)
        self.script("power-off", "docker kill")
        zone = "topology.kubernetes.io/zone"
        workers = [{"role": "worker", "labels": {zone: f"zone{n}"}} for n in (1, 2, 3)]
        config = {"apiVersion": "kind.x-k8s.io/v1alpha4", "kind": "Cluster"}
        config["nodes"] = [{"role": "control-plane"}, *workers]
        self.sh("kind create cluster --name bitacora-test --config -", json.dumps(config))
        subprocess.check_call(["docker", "build", "-t", "bitacora:dev", ROOT], env=self.env)
        self.load_image("bitacora:dev")
        storage_class = self.get("storageclass standard") | {"metadata": {"name": "fast-ssd"}}
        self.sh("kubectl create -f -", json.dumps(storage_class))

    def load_image(self, name):
        self.sh(f"kind load docker-image --name bitacora-test {name}")

    def power_on(self, machine):
        self.sh(f"docker start {machine}")

    def stop(self):
        self.sh("kind delete cluster --name bitacora-test")


class Local(Kubernetes):
    """The machines of machines.sh. The API server reaches its datastore with mutual TLS."""

    def start(self):
        self.sh(f"BITACORA={BINARY} {MACHINES} . control")
        kubeconfig = f"--kubeconfig {self.directory}/pki/admin.conf"
        self.script("helm", f"on control {self.helm} {kubeconfig}")
        self.issue_certificates()
        self.sh("bitacora secret new --file store.secret")
        self.datastore, self.moves = "etcd", 0
        self.start_etcd()
        self.start_api_server()
        self.power_on()

    def load_image(self, name):
        """Copies an image from Docker to all machines."""
        ctr = f"{ROOT}/target/kube/debian/usr/bin/ctr -n k8s.io"
        self.sh(f"docker save --output image.tar {name}")
        for number in (1, 2, 3):
            self.sh(f"on node{number} {ctr} images import image.tar")

    def power_on(self, _machine=None):
        self.sh(f"{MACHINES} . nodes")

    def stop(self):
        self.sh(f"{MACHINES} . down")

    def issue_certificates(self):
        """Like those of kubeadm."""
        request = "openssl req -x509 -newkey rsa:2048 -nodes"
        self.sh(f"{request} -subj /CN=etcd-ca -keyout ca.key -out ca.crt")
        for name, subject, extension in [
            ("server", "store", "subjectAltName=IP:127.0.0.1"),
            ("client", "kube-apiserver-etcd-client", "extendedKeyUsage=clientAuth"),
        ]:
            self.sh(
                f"{request} -CA ca.crt -CAkey ca.key -subj /CN={subject} -addext {extension} "
                f"-addext basicConstraints=CA:FALSE -keyout {name}.key -out {name}.crt"
            )

    def spawn(self, name, command):
        """Starts a process on the machine of the control plane."""
        script = f"setsid {command} >>{name}.log 2>&1 </dev/null & echo $! >{name}.pid"
        self.sh(f"on control sh -c {shlex.quote(script)}")

    def kill(self, name, signal="KILL"):
        pid = (self.directory / f"{name}.pid").read_text().strip()
        self.sh(f"on control sh -c 'kill -{signal} {pid}'")
        is_gone = f"! on control grep -qs '^State:.[^Z]' /proc/{pid}/status"
        eventually(f"{name} ends", lambda: self.run(is_gone).returncode == 0, TIMEOUT_S)

    def endpoints(self):
        ports = STORE_PORTS if self.datastore == "bitacora" else [2379]
        return [f"https://127.0.0.1:{port}" for port in ports]

    def etcdctl(self, arguments, endpoint=0):
        """The command line."""
        tls = "--cacert ca.crt --cert client.crt --key client.key"
        return f"on control etcdctl {tls} --endpoints {self.endpoints()[endpoint]} {arguments}"

    def start_etcd(self):
        (url,) = self.endpoints()
        self.spawn(
            "etcd",
            f"etcd --data-dir etcd{self.moves} --listen-client-urls {url} "
            f"--advertise-client-urls {url} --cert-file server.crt --key-file server.key "
            "--client-cert-auth --trusted-ca-file ca.crt",
        )
        self.wait(self.etcdctl("get /"))

    def start_store(self, number):
        address = f"127.0.0.1:{STORE_PORTS[number]}"
        join = f"--join http://127.0.0.1:{STORE_PORTS[0]}" if number else ""
        self.spawn(
            f"store{number}",
            f"bitacora serve --node-id store{number} --data-dir store{self.moves}-{number} "
            f"--listen {address} --advertise http://{address} --cluster-secret-file store.secret "
            f"--tls-cert server.crt --tls-key server.key --client-ca ca.crt {join}",
        )

    def store_status(self, number):
        return json.loads(self.sh(self.etcdctl("endpoint status -w json", number)))[0]["Status"]

    def start_api_server(self):
        """Only the addresses of the datastore differ from one start to the next."""
        self.spawn(
            "apiserver",
            f"{ROOT}/target/conda/kubernetes/bin/kube-apiserver "
            f"--etcd-servers {','.join(self.endpoints())} "
            "--etcd-cafile ca.crt --etcd-certfile client.crt --etcd-keyfile client.key "
            "--advertise-address 10.77.0.1 --service-cluster-ip-range 10.96.0.0/16 "
            "--authorization-mode Node,RBAC --enable-admission-plugins NodeRestriction "
            "--client-ca-file pki/ca.crt --tls-cert-file pki/apiserver.crt "
            "--tls-private-key-file pki/apiserver.key "
            "--kubelet-client-certificate pki/apiserver-kubelet-client.crt "
            "--kubelet-client-key pki/apiserver-kubelet-client.key "
            "--kubelet-preferred-address-types InternalIP "
            "--service-account-issuer https://kubernetes.default.svc "
            "--service-account-key-file pki/sa.key --service-account-signing-key-file pki/sa.key",
        )
        self.wait("kubectl get --raw /readyz")

    def move(self):
        """Moves to the other datastore, as docs/guides/migration.md says. Checks that every key arrives
        with its value, revisions, version and lease."""
        started = time.monotonic()
        self.kill("apiserver")
        self.moves += 1
        snapshot = f"snapshot{self.moves}.db"
        self.sh(self.etcdctl(f"snapshot save {snapshot}"))
        before = self.dump()
        if self.datastore == "etcd":
            self.move_to_bitacora(snapshot)
        else:
            self.move_to_etcd(snapshot)
        after = self.dump()
        self.start_api_server()
        logging.info(
            "moved %d keys to %s; the API server paused for %.1f s",
            *(len(after["kvs"]), self.datastore, time.monotonic() - started),
        )
        assert after["header"]["revision"] >= before["header"]["revision"]
        # The API server's own address has a lease of 15 s.
        lasting = [
            {one["key"]: one for one in dump["kvs"] if not one["key"].startswith(MASTER_LEASES)}
            for dump in (before, after)
        ]
        assert lasting[0] == lasting[1]

    def move_to_bitacora(self, snapshot):
        self.kill("etcd")
        self.datastore = "bitacora"
        self.sh(
            f"bitacora restore {snapshot} --data-dir store{self.moves}-0 --node-id store0 "
            f"--advertise http://127.0.0.1:{STORE_PORTS[0]}"
        )
        for number in range(3):
            self.start_store(number)
        self.wait(f"test $({self.etcdctl('member list')} | grep -c 'false$') = 3")

    def move_to_etcd(self, snapshot):
        for number in range(3):
            self.kill(f"store{number}")
        self.datastore = "etcd"
        self.sh(f"etcdutl snapshot restore {snapshot} --data-dir etcd{self.moves}")
        self.start_etcd()

    def dump(self):
        return json.loads(self.sh(self.etcdctl("get --prefix '' -w json")))


MASTER_LEASES = base64.b64encode(b"/registry/masterleases/").decode()[:28]


def create(directory, env):
    return (Local if os.path.isdir("/sys/fs/cgroup/memory") else Kind)(directory, env)
