#!/usr/bin/env python3
"""Runs the pods of deploy/kubernetes as plain processes, without Kubernetes.

usage: .ci/pods path/to/bitacora

Founds a cluster, grows it to five members, shrinks it to three, loses it and restores it.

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

sys.dont_write_bytecode = True
sys.path.insert(0, str(pathlib.Path(__file__).resolve().parent))
import kustomized  # noqa: E402
import observability as ours  # noqa: E402

ours.need("yaml")

OVERLAY = "dev"
MACHINE, DNS, SERVICE = "10.244.0.1", "10.244.0.10", "10.244.0.100"
DOMAIN = "cluster.local"
TOOLS = {"ip": "iproute2", "unshare": "util-linux", "nsenter": "util-linux", "setpriv": "util-linux"}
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


class Failed(Exception):
    """An expected result did not occur."""


def say(words):
    print(f"{time.monotonic() - STARTED:6.1f} s  {words}", flush=True)


def until(what, holds, seconds=WAIT_SECONDS_MAX):
    """Waits until `holds` returns a true value, and returns it."""
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        if found := holds():
            return found
        time.sleep(0.05)
    raise Failed(f"not within {seconds} s: {what}")


def run(*command):
    subprocess.run(command, check=True)


def ask(host, path, method="GET", body=None, timeout=10, scheme="http"):
    """Returns status and body. The status is 0 if there is no answer."""
    request = urllib.request.Request(f"{scheme}://{host}{path}", data=body, method=method)
    try:
        with urllib.request.urlopen(request, timeout=timeout, context=KUBELET) as answer:
            return answer.status, answer.read()
    except urllib.error.HTTPError as error:
        return error.code, error.read()
    except (OSError, ValueError):
        return 0, b""


class Names:
    """The cluster's DNS: the pod names of the headless service, and the service for clients."""

    def __init__(self, fixed):
        self.names, self.asked = dict(fixed), set()
        self.socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self.socket.bind((DNS, 53))
        threading.Thread(target=self.serve, daemon=True).start()

    def serve(self):
        while True:
            question, sender = self.socket.recvfrom(1500)
            try:
                self.socket.sendto(self.answer(question), sender)
            except (struct.error, IndexError, UnicodeDecodeError, OSError):
                continue

    def answer(self, question):
        at, labels = 12, []
        while length := question[at]:
            labels.append(question[at + 1 : at + 1 + length].decode())
            at += 1 + length
        (kind,) = struct.unpack(">H", question[at + 1 : at + 3])
        address = self.names.get(".".join(labels).lower())
        if address:
            self.asked.add(labels[0])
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
                there = ready()
                if not there:
                    return
                try:
                    with socket.create_connection((random.choice(there), port), 5) as pod:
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
        until("a network namespace", lambda: os.readlink(mine) != os.readlink(its))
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
        with open(self.world.place / f"{self.name}.log", "ab") as log:
            self.process = subprocess.Popen(
                [
                    *("nsenter", "-t", str(self.pause.pid), "-n", "unshare", "--mount"),
                    *("sh", "-c", CONTAINER, "sh", self.world.resolv, self.world.binary),
                    *(self.volume, mounts["data"], self.world.secret, mounts["secret"], *self.as_user()),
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
        wants = self.container[kind]
        to, scheme = wants["httpGet"], wants["httpGet"]["scheme"].lower()
        status, _ = ask(self.host, to["path"], timeout=wants["timeoutSeconds"], scheme=scheme)
        passed = 200 <= status < 400
        self.passed[kind] += passed
        return passed

    def watch(self):
        """The kubelet: runs the probes and restarts the container when it ends."""
        while not self.leaving:
            self.life()
            self.ready = False
            if self.leaving:
                return
            self.exits.append(self.process.wait())
            time.sleep(RESTART_SECONDS)
            self.start()

    def life(self):
        """Runs the probes from a container's start until the container ends or a probe kills it."""
        due = {"startupProbe": time.monotonic()}
        missed = dict.fromkeys(self.passed, 0)
        while not self.leaving and self.process.poll() is None:
            now = time.monotonic()
            for kind in [one for one, at in due.items() if at <= now]:
                wants = self.container[kind]
                due[kind] = now + wants["periodSeconds"]
                if self.probe(kind):
                    missed[kind] = 0
                    if kind == "startupProbe":
                        due = {"livenessProbe": now, "readinessProbe": now}
                    self.ready |= kind == "readinessProbe" and not self.leaving
                    continue
                missed[kind] += 1
                if missed[kind] < wants["failureThreshold"]:
                    continue
                if kind == "readinessProbe":
                    self.ready = False
                else:
                    say(f"{self.name}: {kind} failed {missed[kind]} times, ending it")
                    self.process.kill()
                    return
            time.sleep(0.05)

    def heartbeat(self):
        status, body = ask(self.host, "/heartbeat", timeout=2)
        return json.loads(body) if status == 200 else {}

    def delete(self):
        """Deletes the pod as Kubernetes does: endpoint, preStop hook, SIGTERM, grace period."""
        began = time.monotonic()
        self.left = began if self.ready else None
        self.leaving, self.ready = True, False
        self.world.leaving.append(self)
        self.kubelet.join()
        hook = self.execute(*self.container["lifecycle"]["preStop"]["exec"]["command"])
        hooked = time.monotonic() - began
        self.process.send_signal(signal.SIGTERM)
        try:
            code = self.process.wait(self.grace - hooked)
        except subprocess.TimeoutExpired:
            raise Failed(f"{self.name} has not ended within its grace period") from None
        say(
            f"{self.name}: hook {hooked * 1000:.0f} ms, exit code {hook.returncode} "
            f"({hook.stdout.strip().splitlines()[:1]}); ended {time.monotonic() - began:.2f} s "
            f"after the beginning with {code}"
        )
        # Keeps the address until the service sends no more connections to it. Late connections are
        # refused at once. Without the address, they would wait for a timeout.
        time.sleep(max(0.0, began + 2 * ENDPOINT_LAG_SECONDS - time.monotonic()))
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

    def __init__(self, documents, binary, place):
        self.documents, self.binary, self.place = documents, binary, place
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
        self.secret = self.made_secret()
        self.resolv = place / "resolv.conf"
        search = f"{namespace}.svc.{DOMAIN} svc.{DOMAIN} {DOMAIN}"
        self.resolv.write_text(f"search {search}\nnameserver {DNS}\noptions ndots:5\n")
        # This program uses the same DNS, because it connects to the names that clients use.
        run("mount", "--bind", str(self.resolv), "/etc/resolv.conf")
        service = f"{clients['metadata']['name']}.{namespace}.svc"
        self.names = Names({f"{service}.{DOMAIN}": SERVICE})
        (port,) = clients["spec"]["ports"]
        self.service = f"{service}:{port['port']}"
        self.balancer = Balancer(port["port"], self.endpoints)

    def made_secret(self):
        """The directory that a kubelet makes of the secret. Returns its path."""
        wanted = pathlib.Path(kustomized.environment(self.documents, "any")["BITACORA_CLUSTER_SECRET_FILE"])
        directory, etc = self.place / "secret", self.place / "etc"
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
        path = self.place / self.volumes / name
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
        def holds():
            ready = [pod for pod in self.pods.values() if pod.ready]
            return len(ready) == count == len(self.pods)

        until(f"{count} pods are ready; {self.standing()}", holds)

    def standing(self):
        return {name: (pod.ready, pod.exits) for name, pod in self.pods.items()}

    def leader(self):
        def holds():
            leads = [
                pod for pod in self.pods.values() if pod.ready and pod.heartbeat().get("role") == "leader"
            ]
            return leads[0] if len(leads) == 1 else None

        return until("one pod leads", holds)

    def members(self):
        """The members as the service reports them: {name: role}."""
        status, body = ask(self.service, "/v1/cluster", timeout=5)
        listed = json.loads(body)["members"] if status == 200 else []
        return {one["name"]: one["role"] for one in listed}

    def voters(self, *names):
        try:
            until(
                f"the voters are {', '.join(names)}",
                lambda: self.members() == dict.fromkeys(names, "voter"),
            )
        except Failed as failed:
            raise Failed(f"{failed}; they are {self.members()}") from None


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
            status, body = ask(self.service, path, "PUT", str(number).encode(), timeout=8)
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
        there = len(self.acknowledged)
        try:
            until(f"{count} more writes", lambda: len(self.acknowledged) >= there + count)
        except Failed as fault:
            raise Failed(f"{fault}; the last refusals: {self.refused[-3:]}") from None

    def longest(self):
        """The longest time without an acknowledged write since the last call."""
        gap, self.gap = self.gap, 0.0
        if gap > kustomized.seconds(WRITE_TIMEOUT):
            raise Failed(f"nothing was acknowledged for {gap:.1f} s")
        return f"{gap * 1000:.0f} ms"

    def end(self):
        self.stop = True
        self.thread.join()


def keys(host):
    """All keys of the writer that a node has stored."""
    found, cursor = {}, ""
    while cursor is not None:
        tail = f"&cursor={cursor}" if cursor else ""
        status, body = ask(host, f"/v1/kv?prefix=w/&limit=1000&consistency=stale{tail}")
        if status != 200:
            raise Failed(f"{host} does not list its keys: {status} {body[:200]}")
        page = json.loads(body)
        found.update((one["key"], one["value"]) for one in page["items"])
        cursor = page["next_cursor"]
    return found


def confined(world, pod):
    """Checks that the process has the restrictions of the security contexts."""
    status = pathlib.Path(f"/proc/{pod.process.pid}/status").read_text()
    has = dict(line.split(":\t", 1) for line in status.splitlines() if ":\t" in line)
    user, group = str(pod.user["runAsUser"]), str(pod.user["runAsGroup"])
    wants = {
        "Name": "bitacora",
        "Uid": "\t".join([user] * 4),
        "Gid": "\t".join([group] * 4),
        "CapEff": "0" * 16,
        "CapBnd": "0" * 16,
        "NoNewPrivs": "1",
    }
    if differ := {name: has[name] for name in wants if has[name] != wants[name]}:
        raise Failed(f"{pod.name} runs with {differ}")
    data = pod.environment["BITACORA_DATA_DIR"]
    for path, may in (("/etc/x", False), ("/tmp/x", False), (f"{data}/x", True)):
        if (pod.execute("touch", path).returncode == 0) != may:
            raise Failed(f"{pod.name}: writing {path}: expected {may}")
    (pod.volume / "x").unlink()


def founding(world, names):
    """Without the last founder, the others must wait: alive, but not ready."""
    *early, late = names
    world.create(*early)
    for pod in list(world.pods.values()):
        until(f"{pod.name} is alive", lambda: pod.passed["livenessProbe"])
        if pod.ready or pod.exits or not pod.heartbeat().get("waiting_for"):
            raise Failed(f"{pod.name} does not wait for {late}: {pod.heartbeat()}")
        confined(world, pod)
    say(f"{', '.join(early)} wait to be founded: {world.pods[early[0]].heartbeat()['waiting_for']}")
    # Waits until the liveness probe has passed a second time.
    for pod in list(world.pods.values()):
        until(f"{pod.name} is still alive", lambda: pod.passed["livenessProbe"] > 1)
    world.create(late)
    world.ready(len(names))
    world.voters(*names)
    if any(pod.exits for pod in world.pods.values()):
        raise Failed(f"a pod was restarted during the founding: {world.standing()}")
    if missing := set(names) - world.names.asked:
        raise Failed(f"nobody asked the DNS for {missing}")
    say("founded and ready, nobody was restarted")


def crash(world, writer):
    """Kills the leader's container with SIGKILL. It restarts in the same pod."""
    leader = world.leader()
    writer.progress()
    writer.longest()
    leader.process.kill()
    until("it was started again", lambda: leader.exits and leader.heartbeat())
    world.ready(len(world.pods))
    writer.progress()
    say(f"{leader.name} (leader) killed and back; without writes for {writer.longest()} at most")


def replace(world, writer, name, wiped=False):
    """Deletes a pod and creates it again: same name and volume, new address."""
    pod = world.pods[name]
    led = pod is world.leader()
    writer.longest()
    refused = len(writer.refused)
    hook, code = pod.delete()
    if hook.returncode or code:
        raise Failed(f"{name}: hook {hook.returncode}, exit code {code}: {hook.stdout}")
    writer.progress(10)
    said = writer.longest()
    if wiped:
        shutil.rmtree(pod.volume)
    world.create(name)
    world.ready(len(world.pods))
    writer.progress()
    # The service still sends clients to a deleted pod for a while, and the pod must serve them.
    if len(writer.refused) > refused:
        raise Failed(f"{name} was replaced and writes failed: {writer.refused[refused:][:5]}")
    words = "deleted, its volume too" if wiped else "deleted"
    say(f"{name}{' (leader)' if led else ''} {words} and made again; without writes for {said} at most")


def scale_up(world, writer, names):
    """Adds replicas: pods that are not founders join and become voters by themselves."""
    there = list(world.pods)
    world.create(*names)
    world.voters(*there, *names)
    world.ready(len(there) + len(names))
    writer.progress()
    say(f"{', '.join(names)} joined and vote")


def scale_down(world, writer, name):
    """Removes the member first, then its pod."""
    other = next(pod for pod in world.pods.values() if pod.name != name)
    pod = world.pods[name]
    # The pod may have been the leader that `crash` killed.
    before = len(pod.exits)
    removed = other.execute("/usr/local/bin/bitacora", "cluster", "remove", name)
    if removed.returncode:
        raise Failed(f"cluster remove {name}: {removed.returncode}: {removed.stdout}")
    world.voters(*(one for one in world.pods if one != name))
    # The pod of a removed member ends with an error after every restart, until it is scaled down.
    until(f"{name} is told", lambda: len(pod.exits) > before)
    if pod.exits[before] != REMOVED_EXIT_CODE:
        raise Failed(f"{name} ended with {pod.exits[before]}, not {REMOVED_EXIT_CODE}")
    pod.leaving = True
    pod.kubelet.join()
    pod.remove()
    writer.progress()
    say(f"{name} removed, told so (exit code {pod.exits[-1]}), and scaled away")


def return_removed(world, writer, name):
    """Starts a removed member with its old volume. It is refused until the volume is deleted."""
    there = list(world.pods)
    world.create(name)
    pod = world.pods[name]
    until(f"{name} is refused twice", lambda: len(pod.exits) > 1)
    if set(pod.exits) != {REMOVED_EXIT_CODE} or name in world.members():
        raise Failed(f"{name} came back from its removal: {pod.exits}, {world.members()}")
    pod.leaving = True
    pod.kubelet.join()
    pod.remove()
    shutil.rmtree(pod.volume)
    world.create(name)
    world.voters(*there, name)
    world.ready(len(there) + 1)
    writer.progress()
    say(f"{name} came back with its old volume and was refused; with a new one it joined")


def kept(world, writer):
    """Checks that every node has every acknowledged write, with its value."""
    writer.end()
    wanted = {f"w/{number:06}": str(number) for number in writer.acknowledged}
    for pod in world.pods.values():

        def lost(pod=pod):
            has = keys(pod.host)
            return {key for key, value in wanted.items() if has.get(key) != value}

        until(f"{pod.name} has every acknowledged write", lambda: not lost())
    answers = sorted({answer for answer in writer.refused})
    say(f"{len(wanted)} acknowledged writes, each on all {len(world.pods)} nodes")
    say(f"{len(writer.refused)} attempts without a success, of these kinds: {answers[:5]}")


def backed_up(world):
    """Makes a backup, as with `kubectl exec`."""
    (pod, *_) = world.pods.values()
    inside = ["nsenter", "-t", str(pod.process.pid), "-n", "-m", *pod.as_user()]
    path = world.place / "backup"
    with open(path, "wb") as file:
        command = [*inside, "/usr/local/bin/bitacora", "backup", "-"]
        subprocess.run(command, env=pod.environment, stdout=file, check=True)
    path.chmod(0o644)
    run(world.binary, "backup", "verify", path)
    return path


def lose_the_founders(world, founders, joiners):
    """Deletes the three founders' volumes of five. The founders must not found a second cluster."""
    for name in joiners:
        shutil.rmtree(world.volume(name))
    world.create(*joiners)
    world.voters(*founders, *joiners)
    cluster = world.pods[joiners[0]].heartbeat()["cluster_id"]
    backup = backed_up(world)
    for name in founders:
        pod = world.pods[name]
        pod.remove()
        shutil.rmtree(pod.volume)
    world.create(*founders)
    waits = f"joining cluster {cluster}"
    for name in founders:
        pod = world.pods[name]
        until(f"{name} is {waits}", lambda: (pod.heartbeat().get("waiting_for") or "").startswith(waits))
        # Waits until the liveness probe has passed a second time.
        until(f"{name} is still alive", lambda: pod.passed["livenessProbe"] > 1)
        if pod.heartbeat()["cluster_id"] or pod.ready or pod.exits:
            raise Failed(f"{name} does not wait for the cluster that lost it: {pod.heartbeat()}")
    say(f"the volumes of {', '.join(founders)} lost at once: they wait for the cluster and found none")
    for pod in list(world.pods.values()):
        pod.remove()
    return cluster, backup


def restore(world, writer, founders, lost):
    """Restores a backup as the volume of the first pod, in a new environment. The others join."""
    cluster, backup = lost
    world.volumes = "restored"
    name = founders[0]
    if world.restore["PersistentVolumeClaim"]["metadata"]["name"] != f"data-{name}":
        raise Failed(f"restored is another volume than that of {name}")
    (container,) = world.restore["Pod"]["spec"]["containers"]
    mounts = {one["name"]: one["mountPath"] for one in container["volumeMounts"]}
    there = {mounts["data"]: str(world.volume(name)), f"{mounts['backup']}/file": str(backup)}
    known = {"POD_NAMESPACE": world.stateful_set["metadata"]["namespace"]}
    arguments = [kustomized.expanded(one, known) for one in container["args"]]
    for meant, real in there.items():
        arguments = [one.replace(meant, real) for one in arguments]
    user = world.restore["Pod"]["spec"]["securityContext"]
    ids = (str(user[one]) for one in ("runAsUser", "runAsGroup", "fsGroup"))
    flags = zip(("--reuid", "--regid", "--groups"), ids)
    as_user = ["setpriv", *(word for pair in flags for word in pair), "--no-new-privs"]
    run(*as_user, world.binary, *arguments)
    world.create(*founders)
    world.voters(*founders)
    world.ready(len(founders))
    for pod in world.pods.values():
        if pod.heartbeat()["cluster_id"] == cluster:
            raise Failed(f"{pod.name} says that it belongs to the cluster that was lost")
    kept(world, writer)
    say("restored from the backup under a new cluster id; the other two joined")


def story(world):
    """The whole test."""
    name = world.stateful_set["metadata"]["name"]
    founders = [f"{name}-{one}" for one in range(world.stateful_set["spec"]["replicas"])]
    joiners = [f"{name}-{len(founders)}", f"{name}-{len(founders) + 1}"]
    founding(world, founders)
    writer = Writer(world.service)
    writer.progress()
    crash(world, writer)
    for one in reversed(founders):
        replace(world, writer, one)
    scale_up(world, writer, joiners)
    crash(world, writer)
    replace(world, writer, world.leader().name)
    replace(world, writer, next(one for one in founders if one != world.leader().name), wiped=True)
    world.voters(*founders, *joiners)
    scale_down(world, writer, joiners[-1])
    return_removed(world, writer, joiners[-1])
    for one in reversed(joiners):
        scale_down(world, writer, one)
    world.voters(*founders)
    kept(world, writer)
    restore(world, writer, founders, lose_the_founders(world, founders, joiners))


def outside(arguments):
    """Builds the manifests, then continues in new namespaces."""
    if len(arguments) != 1:
        raise SystemExit(__doc__)
    if os.geteuid() != 0:
        raise SystemExit("namespaces need root")
    binary = pathlib.Path(arguments[0]).resolve()
    missing = sorted({package for tool, package in TOOLS.items() if not shutil.which(tool)})
    if missing:
        print(f"==> apt-get install {' '.join(missing)}", flush=True)
        run("apt-get", "update", "-qq")
        run("apt-get", "install", "-y", "-qq", "--no-install-recommends", *missing)
    needed = (
        ("serve", "--join"),
        ("cluster transfer", "--linger"),
        ("backup", "stdout"),
        ("restore", "-"),
        ("secret new", "--file"),
    )
    for verb, word in needed:
        said = subprocess.run([binary, *verb.split(), "--help"], stdout=subprocess.PIPE, text=True).stdout
        if word not in said:
            raise SystemExit(f"{binary}: {verb} has no {word}; the manifests need it")
    documents = kustomized.build(OVERLAY, ours.tools())
    with tempfile.TemporaryDirectory(prefix="bitacora-pods-") as place:
        # The pods' user must be able to enter this directory.
        os.chmod(place, 0o755)
        path = pathlib.Path(place)
        (path / "documents.json").write_text(json.dumps(documents))
        namespaces = ["--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
        inner = [sys.executable, __file__, "--inside", binary, place]
        # The processes in the namespaces must end with this program, however it ends.
        signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
        tied = ["setpriv", "--pdeathsig", "KILL", "unshare", *namespaces]
        return subprocess.run([*tied, *inner]).returncode


def inside(binary, place):
    """Runs the test inside the namespaces and returns the exit code."""
    path = pathlib.Path(place)
    world = World(json.loads((path / "documents.json").read_text()), binary, path)
    try:
        story(world)
    except Failed as failed:
        print(f"FAULT {failed}")
        for log in sorted(path.glob("*.log")):
            print(f"--- the end of {log.name}")
            print("\n".join(log.read_text(errors="replace").splitlines()[-8:]))
        return 1
    print("pods from the manifests: all is well")
    return 0


STARTED = time.monotonic()
if __name__ == "__main__":
    if sys.argv[1:2] == ["--inside"]:
        # Does not wait for threads and processes: they end with the namespaces.
        code = inside(*sys.argv[2:])
        sys.stdout.flush()
        os._exit(code)
    sys.exit(outside(sys.argv[1:]))
