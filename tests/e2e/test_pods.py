"""Runs the pods of deploy/kubernetes as plain processes, without Kubernetes.

Bootstraps a cluster, grows it to five members, shrinks it to three, loses it and restores it.

Builds the overlay `dev` and starts each pod as a kubelet would: with the environment from the
manifests, its own network namespace and address, user, read-only root, volume, secret, cluster DNS
with search domains, the three probes, the preStop hook and the grace period. A load balancer
replaces the service for clients and sends connections to ready pods. There is no scheduler, no
Kubernetes API and no network policy. Needs root. Everything runs in namespaces that end with this
program.
"""

import contextlib
import json
import os
import pathlib
import random
import shutil
import signal
import socket
import socketserver
import ssl
import struct
import subprocess
import sys
import tempfile
import threading
import time
import urllib.error
import urllib.request

import kustomized
from cluster import BINARY, ROOT, bitacora

OVERLAY = "dev"
MACHINE, DNS, SERVICE = "10.244.0.1", "10.244.0.10", "10.244.0.100"
DOMAIN = "cluster.local"
WAIT_SECONDS_MAX = 60
# A kubelet increases this delay with every restart. Here, no container fails forever.
RESTART_SECONDS = 0.5
# A deleted pod still gets new connections for this long, because endpoint changes take time to
# reach every machine.
ENDPOINT_LAG_SECONDS = 3
REMOVED_EXIT_CODE = 76
WRITE_TIMEOUT = "5s"
# The probes of a kubelet check no certificate.
KUBELET = ssl.create_default_context()
KUBELET.check_hostname, KUBELET.verify_mode = False, ssl.CERT_NONE
# Prepares the file system as a container runtime does. The mounts end with the container.
CONTAINER = """set -e
resolv=$1 binary=$2 volume=$3 data=$4 secret=$5 keys=$6; shift 6
mount --bind "$resolv" /etc/resolv.conf
mount --bind "$secret" "$keys"
mount -o remount,ro,bind "$keys"
mount -t tmpfs -o mode=0755 tmpfs /usr/local/bin
touch /usr/local/bin/bitacora
mount --bind "$binary" /usr/local/bin/bitacora
mount -t tmpfs -o mode=0755 tmpfs /var/lib
mkdir -p "$data"
mount --bind "$volume" "$data"
mount -t tmpfs -o ro tmpfs /tmp
mount -o remount,ro /var/lib
mount -o remount,ro,bind /etc
mount -o remount,ro,bind /
exec "$@"
"""


def report(text):
    print(f"{time.monotonic() - STARTED:6.1f} s  {text}", flush=True)


def wait_for(what, condition, seconds=WAIT_SECONDS_MAX):
    """Waits until `holds` returns a true value, and returns it."""
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        if found := condition():
            return found
        time.sleep(0.05)
    raise AssertionError(f"not within {seconds} s: {what}")


def run(*command):
    subprocess.run(command, check=True)


def fetch(host, path, method="GET", body=None, timeout=10, scheme="http"):
    """Returns status and body. The status is 0 if there is no response."""
    request = urllib.request.Request(f"{scheme}://{host}{path}", data=body, method=method)
    try:
        with urllib.request.urlopen(request, timeout=timeout, context=KUBELET) as response:
            return response.status, response.read()
    except urllib.error.HTTPError as error:
        return error.code, error.read()
    except (OSError, ValueError):
        return 0, b""


class Dns:
    """The cluster's DNS: the pod names of the headless service, and the service for clients."""

    def __init__(self, fixed):
        self.names, self.queried = dict(fixed), set()
        self.socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self.socket.bind((DNS, 53))
        threading.Thread(target=self.serve, daemon=True).start()

    def serve(self):
        while True:
            question, sender = self.socket.recvfrom(1500)
            try:
                self.socket.sendto(self.respond(question), sender)
            except (struct.error, IndexError, UnicodeDecodeError, OSError):
                continue

    def respond(self, question):
        at, labels = 12, []
        while length := question[at]:
            labels.append(question[at + 1 : at + 1 + length].decode())
            at += 1 + length
        (kind,) = struct.unpack(">H", question[at + 1 : at + 3])
        address = self.names.get(".".join(labels).lower())
        if address:
            self.queried.add(labels[0])
        answers = b""
        if address and kind == 1:
            # A TTL of five seconds, as in a cluster's DNS.
            answers = b"\xc0\x0c" + struct.pack(">HHIH", 1, 1, 5, 4) + socket.inet_aton(address)
        flags = 0x8580 | (0 if address else 3)
        head = question[:2] + struct.pack(">HHHHH", flags, 1, 1 if answers else 0, 0, 0)
        return head + question[12 : at + 5] + answers


class Balancer:
    """The service for clients: sends each connection to one of the ready pods."""

    def __init__(self, port, ready):
        class Handler(socketserver.BaseRequestHandler):
            def handle(self):
                present = ready()
                if not present:
                    return
                try:
                    with socket.create_connection((random.choice(present), port), 5) as pod:
                        pod.settimeout(None)
                        pump(self.request, pod)
                except OSError:
                    return

        class Server(socketserver.ThreadingTCPServer):
            daemon_threads = True
            request_queue_size = 256

        self.server = Server((SERVICE, port), Handler)
        threading.Thread(target=self.server.serve_forever, daemon=True).start()


def pump(one, other):
    """Copies data in both directions until both sides have ended."""

    def copy(source, target):
        try:
            while data := source.recv(65536):
                target.sendall(data)
        except OSError:
            pass
        with contextlib.suppress(OSError):
            target.shutdown(socket.SHUT_WR)

    back = threading.Thread(target=copy, args=(other, one), daemon=True)
    back.start()
    copy(one, other)
    back.join()


class Pod:
    """A pod: a network namespace whose address stays when the container restarts."""

    def __init__(self, world, name, address):
        self.world, self.name, self.address = world, name, address
        self.container = kustomized.container(world.stateful_set)
        spec = world.stateful_set["spec"]["template"]["spec"]
        self.user = spec["securityContext"]
        self.grace = spec["terminationGracePeriodSeconds"]
        self.environment = {
            # Variables that the image, the container runtime and the kubelet add.
            "PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
            "HOSTNAME": name,
            "KUBERNETES_SERVICE_HOST": "10.244.0.2",
            "KUBERNETES_SERVICE_PORT": "443",
            **kustomized.environment(world.documents, name),
        }
        self.port = self.container["ports"][0]["containerPort"]
        self.host = f"{address}:{self.port}"
        self.process, self.exits = None, []
        self.passed = {"startupProbe": 0, "livenessProbe": 0, "readinessProbe": 0}
        self.ready, self.leaving, self.left = False, False, None
        self.volume = world.volume(name)
        self.sandbox()
        world.names.names[f"{name}.{world.peers}"] = address
        self.start()
        self.kubelet = threading.Thread(target=self.watch, daemon=True)
        self.kubelet.start()

    def sandbox(self):
        self.pause = subprocess.Popen(["unshare", "--net", "sleep", "infinity"])
        mine, its = "/proc/self/ns/net", f"/proc/{self.pause.pid}/ns/net"
        wait_for("a network namespace", lambda: os.readlink(mine) != os.readlink(its))
        link = f"v{self.address.rpartition('.')[2]}"
        run("ip", "link", "add", link, "type", "veth", "peer", "name", f"{link}p")
        run("ip", "link", "set", link, "master", "br0", "up")
        run("ip", "link", "set", f"{link}p", "netns", str(self.pause.pid), "name", "eth0")
        inside = ["nsenter", "-t", str(self.pause.pid), "-n", "ip"]
        run(*inside, "link", "set", "lo", "up")
        run(*inside, "addr", "add", f"{self.address}/16", "dev", "eth0")
        run(*inside, "link", "set", "eth0", "up")

    def as_user(self):
        user, group = str(self.user["runAsUser"]), str(self.user["runAsGroup"])
        assert self.container["securityContext"]["capabilities"]["drop"] == ["ALL"]
        return [
            *("setpriv", "--reuid", user, "--regid", group, "--groups", str(self.user["fsGroup"])),
            *("--no-new-privs", "--bounding-set=-all", "--inh-caps=-all"),
        ]

    def start(self):
        mounts = {one["name"]: one["mountPath"] for one in self.container["volumeMounts"]}
        with open(self.world.directory / f"{self.name}.log", "ab") as log:
            self.process = subprocess.Popen(
                [
                    *("nsenter", "-t", str(self.pause.pid), "-n", "unshare", "--mount"),
                    *("sh", "-c", CONTAINER, "sh", self.world.resolv, self.world.binary),
                    *(
                        self.volume,
                        mounts["data"],
                        self.world.secret,
                        mounts["secret"],
                        *self.as_user(),
                    ),
                    *("/usr/local/bin/bitacora", *self.container["args"]),
                ],
                env=self.environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                cwd="/",
            )

    def execute(self, *command, timeout=60):
        """Like `kubectl exec`: runs a command in the pod's namespaces, environment and user."""
        inside = ["nsenter", "-t", str(self.process.pid), "-n", "-m", *self.as_user()]
        return subprocess.run(
            [*inside, *command],
            env=self.environment,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=timeout,
        )

    def probe(self, kind):
        spec = self.container[kind]
        to, scheme = spec["httpGet"], spec["httpGet"]["scheme"].lower()
        status, _ = fetch(self.host, to["path"], timeout=spec["timeoutSeconds"], scheme=scheme)
        passed = 200 <= status < 400
        self.passed[kind] += passed
        return passed

    def watch(self):
        """The kubelet: runs the probes and restarts the container when it exits."""
        while not self.leaving:
            self.life()
            self.ready = False
            if self.leaving:
                return
            self.exits.append(self.process.wait())
            time.sleep(RESTART_SECONDS)
            self.start()

    def life(self):
        """Runs the probes from a container's start until the container exits or a probe kills it."""
        due = {"startupProbe": time.monotonic()}
        missed = dict.fromkeys(self.passed, 0)
        while not self.leaving and self.process.poll() is None:
            now = time.monotonic()
            for kind in [one for one, at in due.items() if at <= now]:
                spec = self.container[kind]
                due[kind] = now + spec["periodSeconds"]
                if self.probe(kind):
                    missed[kind] = 0
                    if kind == "startupProbe":
                        due = {"livenessProbe": now, "readinessProbe": now}
                    self.ready |= kind == "readinessProbe" and not self.leaving
                    continue
                missed[kind] += 1
                if missed[kind] < spec["failureThreshold"]:
                    continue
                if kind == "readinessProbe":
                    self.ready = False
                else:
                    report(f"{self.name}: {kind} failed {missed[kind]} times, killing it")
                    self.process.kill()
                    return
            time.sleep(0.05)

    def heartbeat(self):
        status, body = fetch(self.host, "/heartbeat", timeout=2)
        return json.loads(body) if status == 200 else {}

    def delete(self):
        """Deletes the pod as Kubernetes does: endpoint, preStop hook, SIGTERM, grace period."""
        started = time.monotonic()
        self.left = started if self.ready else None
        self.leaving, self.ready = True, False
        self.world.leaving.append(self)
        self.kubelet.join()
        hook = self.execute(*self.container["lifecycle"]["preStop"]["exec"]["command"])
        hooked = time.monotonic() - started
        self.process.send_signal(signal.SIGTERM)
        try:
            code = self.process.wait(self.grace - hooked)
        except subprocess.TimeoutExpired:
            raise AssertionError(f"{self.name} has not exited within its grace period") from None
        report(
            f"{self.name}: hook {hooked * 1000:.0f} ms, exit code {hook.returncode} "
            f"({hook.stdout.strip().splitlines()[:1]}); exited {time.monotonic() - started:.2f} s "
            f"after the start with {code}"
        )
        # Keeps the address until the service sends no more connections to it. Late connections are
        # refused at once. Without the address, they would wait for a timeout.
        time.sleep(max(0.0, started + 2 * ENDPOINT_LAG_SECONDS - time.monotonic()))
        self.remove()
        return hook, code

    def remove(self):
        """Removes the network namespace and its address."""
        self.leaving = True
        if self.process.poll() is None:
            self.process.kill()
            self.process.wait()
        self.pause.kill()
        self.pause.wait()
        self.world.names.names.pop(f"{self.name}.{self.world.peers}", None)
        self.world.pods.pop(self.name, None)


class World:
    """The environment of the pods: network, DNS, service and volumes."""

    def __init__(self, documents, binary, directory):
        self.documents, self.binary, self.directory = documents, binary, directory
        self.stateful_set = kustomized.find(documents, "StatefulSet")
        namespace = self.stateful_set["metadata"]["namespace"]
        peers = kustomized.find(documents, "Service", self.stateful_set["spec"]["serviceName"])
        clients = kustomized.find(documents, "Service", "bitacora")
        self.peers = f"{peers['metadata']['name']}.{namespace}.svc.{DOMAIN}"
        self.restore, self.volumes = kustomized.restore(), "volumes"
        self.pods, self.leaving, self.addresses = {}, [], iter(range(1, 255))
        # fsGroup changes only the group of files, not the owner.
        self.group = self.stateful_set["spec"]["template"]["spec"]["securityContext"]["fsGroup"]
        for command in (
            "link set lo up",
            # A fixed MAC address. Otherwise, the bridge uses the lowest MAC address of its ports.
            # When that port is removed, the pods have a wrong address for the machine for half a
            # minute.
            "link add br0 address 02:00:00:00:00:01 type bridge",
            "link set br0 up",
            *(f"addr add {address}/16 dev br0" for address in (MACHINE, DNS, SERVICE)),
        ):
            run("ip", *command.split())
        self.secret = self.create_secret()
        self.resolv = directory / "resolv.conf"
        search = f"{namespace}.svc.{DOMAIN} svc.{DOMAIN} {DOMAIN}"
        self.resolv.write_text(f"search {search}\nnameserver {DNS}\noptions ndots:5\n")
        # This process uses the same DNS, because it connects to the names that clients use.
        run("mount", "--bind", str(self.resolv), "/etc/resolv.conf")
        service = f"{clients['metadata']['name']}.{namespace}.svc"
        self.names = Dns({f"{service}.{DOMAIN}": SERVICE})
        (port,) = clients["spec"]["ports"]
        self.service = f"{service}:{port['port']}"
        self.balancer = Balancer(port["port"], self.endpoints)

    def create_secret(self):
        """The directory that a kubelet creates from the secret. Returns its path."""
        wanted = pathlib.Path(
            kustomized.environment(self.documents, "any")["BITACORA_CLUSTER_SECRET_FILE"]
        )
        directory, etc = self.directory / "secret", self.directory / "etc"
        directory.mkdir()
        file = directory / wanted.name
        run(self.binary, "secret", "new", "--file", file)
        os.chown(file, 0, self.group)
        file.chmod(kustomized.secret(self.stateful_set)["defaultMode"])
        # A copy of /etc, in which the pods have a directory for the secret.
        run("cp", "--archive", "/etc", etc)
        (etc / wanted.parent.relative_to("/etc")).mkdir(exist_ok=True)
        run("mount", "--bind", etc, "/etc")
        return directory

    def endpoints(self):
        """The addresses behind the service: ready pods, and pods that were ready a moment ago."""
        since = time.monotonic() - ENDPOINT_LAG_SECONDS
        gone = [pod for pod in list(self.leaving) if pod.left and pod.left > since]
        return [pod.address for pod in list(self.pods.values()) + gone if pod.ready or pod in gone]

    def volume(self, name):
        """The volume of a pod. Creates it if it does not exist."""
        path = self.directory / self.volumes / name
        if not path.exists():
            path.mkdir(parents=True)
            os.chown(path, 0, self.group)
            path.chmod(0o2775)
        return path

    def create(self, *names):
        for name in names:
            # Addresses are never reused.
            self.pods[name] = Pod(self, name, f"10.244.1.{next(self.addresses)}")

    def ready(self, count):
        def condition():
            ready = [pod for pod in self.pods.values() if pod.ready]
            return len(ready) == count == len(self.pods)

        wait_for(f"{count} pods are ready; {self.states()}", condition)

    def states(self):
        return {name: (pod.ready, pod.exits) for name, pod in self.pods.items()}

    def leader(self):
        def condition():
            leads = [
                pod
                for pod in self.pods.values()
                if pod.ready and pod.heartbeat().get("role") == "leader"
            ]
            return leads[0] if len(leads) == 1 else None

        return wait_for("one pod leads", condition)

    def members(self):
        """The members as the service reports them: {name: role}."""
        status, body = fetch(self.service, "/v1/cluster", timeout=5)
        listed = json.loads(body)["members"] if status == 200 else []
        return {one["name"]: one["role"] for one in listed}

    def voters(self, *names):
        try:
            wait_for(
                f"the voters are {', '.join(names)}",
                lambda: self.members() == dict.fromkeys(names, "voter"),
            )
        except AssertionError as failed:
            raise AssertionError(f"{failed}; they are {self.members()}") from None


class Writer:
    """A client that writes through the service all the time and records acknowledged writes."""

    def __init__(self, service):
        self.service, self.acknowledged, self.refused = service, [], []
        self.gap, self.last, self.stop = 0.0, None, False
        self.thread = threading.Thread(target=self.work, daemon=True)
        self.thread.start()

    def work(self):
        number = 0
        while not self.stop:
            number += 1
            path = f"/v1/kv/w/{number:06}?timeout={WRITE_TIMEOUT}"
            status, body = fetch(self.service, path, "PUT", str(number).encode(), timeout=8)
            if status == 200:
                now = time.monotonic()
                if self.last:
                    self.gap = max(self.gap, now - self.last)
                self.last = now
                self.acknowledged.append(number)
            else:
                self.refused.append((status, body[:200].decode(errors="replace")))
            time.sleep(0.005)

    def progress(self, count=50):
        present = len(self.acknowledged)
        try:
            wait_for(f"{count} more writes", lambda: len(self.acknowledged) >= present + count)
        except AssertionError as fault:
            raise AssertionError(f"{fault}; the last refusals: {self.refused[-3:]}") from None

    def longest(self):
        """The longest time without an acknowledged write since the last call."""
        gap, self.gap = self.gap, 0.0
        assert gap <= kustomized.seconds(WRITE_TIMEOUT), f"nothing was acknowledged for {gap:.1f} s"
        return f"{gap * 1000:.0f} ms"

    def end(self):
        self.stop = True
        self.thread.join()


def keys(host):
    """All keys of the writer that a node has stored."""
    found, cursor = {}, ""
    while cursor is not None:
        tail = f"&cursor={cursor}" if cursor else ""
        status, body = fetch(host, f"/v1/kv?prefix=w/&limit=1000&consistency=stale{tail}")
        assert status == 200, f"{host} does not list its keys: {status} {body[:200]}"
        page = json.loads(body)
        found.update((one["key"], one["value"]) for one in page["items"])
        cursor = page["next_cursor"]
    return found


def check_confinement(world, pod):
    """Checks that the process has the restrictions of the security contexts."""
    status = pathlib.Path(f"/proc/{pod.process.pid}/status").read_text()
    has = dict(line.split(":\t", 1) for line in status.splitlines() if ":\t" in line)
    user, group = str(pod.user["runAsUser"]), str(pod.user["runAsGroup"])
    spec = {
        "Name": "bitacora",
        "Uid": "\t".join([user] * 4),
        "Gid": "\t".join([group] * 4),
        "CapEff": "0" * 16,
        "CapBnd": "0" * 16,
        "NoNewPrivs": "1",
    }
    differ = {name: has[name] for name in spec if has[name] != spec[name]}
    assert not differ, f"{pod.name} runs with {differ}"
    data = pod.environment["BITACORA_DATA_DIR"]
    for path, may in (("/etc/x", False), ("/tmp/x", False), (f"{data}/x", True)):
        assert (pod.execute("touch", path).returncode == 0) == may, (
            f"{pod.name}: writing {path}: expected {may}"
        )
    (pod.volume / "x").unlink()


def bootstrap(world, names):
    """Without the last initial member, the others must wait: alive, but not ready."""
    *early, late = names
    world.create(*early)
    for pod in list(world.pods.values()):
        wait_for(f"{pod.name} is alive", lambda pod=pod: pod.passed["livenessProbe"])
        assert not pod.ready and not pod.exits and pod.heartbeat().get("waiting_for"), (
            f"{pod.name} does not wait for {late}: {pod.heartbeat()}"
        )
        check_confinement(world, pod)
    report(
        f"{', '.join(early)} wait for the bootstrap: {world.pods[early[0]].heartbeat()['waiting_for']}"
    )
    # Waits until the liveness probe has passed a second time.
    for pod in list(world.pods.values()):
        wait_for(f"{pod.name} is still alive", lambda pod=pod: pod.passed["livenessProbe"] > 1)
    world.create(late)
    world.ready(len(names))
    world.voters(*names)
    assert not any(pod.exits for pod in world.pods.values()), (
        f"a pod was restarted during the bootstrap: {world.states()}"
    )
    missing = set(names) - world.names.queried
    assert not missing, f"no node queried the DNS for {missing}"
    report("bootstrapped and ready, nobody was restarted")


def crash(world, writer):
    """Kills the leader's container with SIGKILL. It restarts in the same pod."""
    leader = world.leader()
    writer.progress()
    writer.longest()
    leader.process.kill()
    wait_for("it was started again", lambda: leader.exits and leader.heartbeat())
    world.ready(len(world.pods))
    writer.progress()
    report(f"{leader.name} (leader) killed and back; without writes for {writer.longest()} at most")


def replace(world, writer, name, wiped=False):
    """Deletes a pod and creates it again: same name and volume, new address."""
    pod = world.pods[name]
    led = pod is world.leader()
    writer.longest()
    refused = len(writer.refused)
    hook, code = pod.delete()
    assert not hook.returncode and not code, (
        f"{name}: hook {hook.returncode}, exit code {code}: {hook.stdout}"
    )
    writer.progress(10)
    gap = writer.longest()
    if wiped:
        shutil.rmtree(pod.volume)
    world.create(name)
    world.ready(len(world.pods))
    writer.progress()
    # The service still sends clients to a deleted pod for a while, and the pod must serve them.
    assert len(writer.refused) <= refused, (
        f"{name} was replaced and writes failed: {writer.refused[refused:][:5]}"
    )
    text = "deleted, its volume too" if wiped else "deleted"
    report(
        f"{name}{' (leader)' if led else ''} {text} and recreated; without writes for {gap} at most"
    )


def scale_up(world, writer, names):
    """Adds replicas: pods that are not initial members join and become voters by themselves."""
    present = list(world.pods)
    world.create(*names)
    world.voters(*present, *names)
    world.ready(len(present) + len(names))
    writer.progress()
    report(f"{', '.join(names)} joined and vote")


def scale_down(world, writer, name):
    """Removes the member first, then its pod."""
    other = next(pod for pod in world.pods.values() if pod.name != name)
    pod = world.pods[name]
    # The pod may have been the leader that `crash` killed.
    before = len(pod.exits)
    removed = other.execute("/usr/local/bin/bitacora", "cluster", "remove", name)
    assert not removed.returncode, f"cluster remove {name}: {removed.returncode}: {removed.stdout}"
    world.voters(*(one for one in world.pods if one != name))
    # The pod of a removed member exits with an error after every restart, until it is scaled down.
    wait_for(f"{name} is notified", lambda: len(pod.exits) > before)
    assert pod.exits[before] == REMOVED_EXIT_CODE, (
        f"{name} exited with {pod.exits[before]}, not {REMOVED_EXIT_CODE}"
    )
    pod.leaving = True
    pod.kubelet.join()
    pod.remove()
    writer.progress()
    report(f"{name} removed, notified (exit code {pod.exits[-1]}), and scaled away")


def return_removed(world, writer, name):
    """Starts a removed member with its old volume. It is refused until the volume is deleted."""
    present = list(world.pods)
    world.create(name)
    pod = world.pods[name]
    wait_for(f"{name} is refused twice", lambda: len(pod.exits) > 1)
    assert set(pod.exits) == {REMOVED_EXIT_CODE} and name not in world.members(), (
        f"{name} came back from its removal: {pod.exits}, {world.members()}"
    )
    pod.leaving = True
    pod.kubelet.join()
    pod.remove()
    shutil.rmtree(pod.volume)
    world.create(name)
    world.voters(*present, name)
    world.ready(len(present) + 1)
    writer.progress()
    report(f"{name} came back with its old volume and was refused; with a new one it joined")


def check_writes(world, writer):
    """Checks that every node has every acknowledged write, with its value."""
    writer.end()
    wanted = {f"w/{number:06}": str(number) for number in writer.acknowledged}
    for pod in world.pods.values():

        def lost(pod=pod):
            has = keys(pod.host)
            return {key for key, value in wanted.items() if has.get(key) != value}

        wait_for(f"{pod.name} has every acknowledged write", lambda: not lost())
    answers = sorted(set(writer.refused))
    report(f"{len(wanted)} acknowledged writes, each on all {len(world.pods)} nodes")
    report(f"{len(writer.refused)} attempts without a success, of these kinds: {answers[:5]}")


def back_up(world):
    """Takes a backup, as with `kubectl exec`."""
    (pod, *_) = world.pods.values()
    inside = ["nsenter", "-t", str(pod.process.pid), "-n", "-m", *pod.as_user()]
    path = world.directory / "backup"
    with open(path, "wb") as file:
        command = [*inside, "/usr/local/bin/bitacora", "backup", "-"]
        subprocess.run(command, env=pod.environment, stdout=file, check=True)
    path.chmod(0o644)
    run(world.binary, "backup", "verify", path)
    return path


def lose_initial_members(world, initial, joiners):
    """Deletes the volumes of the three initial members of five. They must not bootstrap again."""
    for name in joiners:
        shutil.rmtree(world.volume(name))
    world.create(*joiners)
    world.voters(*initial, *joiners)
    cluster = world.pods[joiners[0]].heartbeat()["cluster_id"]
    backup = back_up(world)
    for name in initial:
        pod = world.pods[name]
        pod.remove()
        shutil.rmtree(pod.volume)
    world.create(*initial)
    waits = f"joining cluster {cluster}"
    for name in initial:
        pod = world.pods[name]
        wait_for(
            f"{name} is {waits}",
            lambda pod=pod: (pod.heartbeat().get("waiting_for") or "").startswith(waits),
        )
        # Waits until the liveness probe has passed a second time.
        wait_for(f"{name} is still alive", lambda pod=pod: pod.passed["livenessProbe"] > 1)
        assert not pod.heartbeat()["cluster_id"] and not pod.ready and not pod.exits, (
            f"{name} does not wait for the cluster that lost it: {pod.heartbeat()}"
        )
    report(
        f"the volumes of {', '.join(initial)} lost at once: they wait for the cluster and do not bootstrap"
    )
    for pod in list(world.pods.values()):
        pod.remove()
    return cluster, backup


def restore(world, writer, initial, lost):
    """Restores a backup as the volume of the first pod, in a new environment. The others join."""
    cluster, backup = lost
    world.volumes = "restored"
    name = initial[0]
    assert world.restore["PersistentVolumeClaim"]["metadata"]["name"] == f"data-{name}", (
        f"restored is another volume than that of {name}"
    )
    (container,) = world.restore["Pod"]["spec"]["containers"]
    mounts = {one["name"]: one["mountPath"] for one in container["volumeMounts"]}
    present = {mounts["data"]: str(world.volume(name)), f"{mounts['backup']}/file": str(backup)}
    known = {"POD_NAMESPACE": world.stateful_set["metadata"]["namespace"]}
    arguments = [kustomized.expand(one, known) for one in container["args"]]
    for meant, real in present.items():
        arguments = [one.replace(meant, real) for one in arguments]
    user = world.restore["Pod"]["spec"]["securityContext"]
    ids = (str(user[one]) for one in ("runAsUser", "runAsGroup", "fsGroup"))
    flags = zip(("--reuid", "--regid", "--groups"), ids, strict=True)
    as_user = ["setpriv", *(word for pair in flags for word in pair), "--no-new-privs"]
    run(*as_user, world.binary, *arguments)
    world.create(*initial)
    world.voters(*initial)
    world.ready(len(initial))
    for pod in world.pods.values():
        assert pod.heartbeat()["cluster_id"] != cluster, (
            f"{pod.name} reports that it belongs to the cluster that was lost"
        )
    check_writes(world, writer)
    report("restored from the backup under a new cluster id; the other two joined")


def scenario(world):
    """The whole test."""
    name = world.stateful_set["metadata"]["name"]
    initial = [f"{name}-{one}" for one in range(world.stateful_set["spec"]["replicas"])]
    joiners = [f"{name}-{len(initial)}", f"{name}-{len(initial) + 1}"]
    bootstrap(world, initial)
    writer = Writer(world.service)
    writer.progress()
    crash(world, writer)
    for one in reversed(initial):
        replace(world, writer, one)
    scale_up(world, writer, joiners)
    crash(world, writer)
    replace(world, writer, world.leader().name)
    replace(world, writer, next(one for one in initial if one != world.leader().name), wiped=True)
    world.voters(*initial, *joiners)
    scale_down(world, writer, joiners[-1])
    return_removed(world, writer, joiners[-1])
    for one in reversed(joiners):
        scale_down(world, writer, one)
    world.voters(*initial)
    check_writes(world, writer)
    restore(world, writer, initial, lose_initial_members(world, initial, joiners))


def test_cluster_lifecycle(tools_env):
    """Builds the manifests, then runs this file as a script in new namespaces."""
    assert os.geteuid() == 0, "namespaces need root"
    run(ROOT / ".ci/needs", "ip", "unshare", "nsenter", "setpriv")
    needed = (
        ("serve", "--join"),
        ("cluster transfer", "--linger"),
        ("backup", "stdout"),
        ("restore", "-"),
        ("secret new", "--file"),
    )
    for subcommand, word in needed:
        assert word in bitacora(*subcommand.split(), "--help"), "the manifests need it"
    documents = kustomized.build(OVERLAY, tools_env)
    with tempfile.TemporaryDirectory(prefix="bitacora-pods-") as directory:
        # The pods' user must be able to enter this directory.
        os.chmod(directory, 0o755)
        path = pathlib.Path(directory)
        (path / "documents.json").write_text(json.dumps(documents))
        namespaces = ["--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
        inner = [sys.executable, __file__, BINARY, directory]
        # The processes in the namespaces must end with this process, however it ends.
        tied = ["setpriv", "--pdeathsig", "KILL", "unshare", *namespaces]
        env = os.environ | {"PYTHONPATH": str(ROOT / "tests/deploy")}
        assert subprocess.call([*tied, *inner], env=env) == 0


def inside(binary, directory):
    """Runs the test inside the namespaces and returns the exit code."""
    path = pathlib.Path(directory)
    world = World(json.loads((path / "documents.json").read_text()), binary, path)
    try:
        scenario(world)
    except AssertionError as failed:
        print(f"FAILED: {failed}")
        for log in sorted(path.glob("*.log")):
            print(f"--- the end of {log.name}")
            print("\n".join(log.read_text(errors="replace").splitlines()[-8:]))
        return 1
    return 0


STARTED = time.monotonic()
if __name__ == "__main__":
    # Does not wait for threads and processes: they exit with the namespaces.
    code = inside(*sys.argv[1:])
    sys.stdout.flush()
    os._exit(code)
