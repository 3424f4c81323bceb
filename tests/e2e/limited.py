"""Real nodes under memory limits that the kernel enforces, as in containers. Needs root."""

import contextlib
import json
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

from cluster import BINARY, Node, bitacora, eventually, free_ports, peers_option, wait_until_ready


@contextlib.contextmanager
def memory_cgroup(name: str, limit_bytes: int) -> Iterator[Path]:
    """A new cgroup of version 1 or 2 with a memory limit, without swap. Needs root."""
    groups = dict(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().split())
    if "memory" in groups:
        parent = Path("/sys/fs/cgroup/memory" + groups["memory"])
        settings = {"memory.limit_in_bytes": limit_bytes, "memory.swappiness": 0}
    else:
        # In version 2, a group with processes cannot have children with controllers.
        parent = Path("/sys/fs/cgroup")
        settings = {"memory.max": limit_bytes, "memory.swap.max": 0}
    group = parent / f"bitacora-{os.getpid()}-{name}"
    group.mkdir()
    try:
        for file, value in settings.items():
            (group / file).write_text(str(value))
        yield group
    finally:
        group.rmdir()


@contextlib.contextmanager
def volume(mount_point: Path, size_bytes: int) -> Iterator[Path]:
    """A new ext4 file system in a sparse file. Needs root."""
    image = mount_point.with_suffix(".img")
    mount_point.mkdir()
    with image.open("wb") as file:
        file.truncate(size_bytes)
    subprocess.check_call(["mkfs.ext4", "-q", "-m", "0", image])
    # With direct I/O, the node's cgroup is not charged for a second copy of each page.
    attach = ["losetup", "--find", "--show", "--direct-io=on", image]
    device = subprocess.check_output(attach, text=True).strip()
    try:
        subprocess.check_call(["mount", device, mount_point])
    finally:
        # A device that is mounted is detached when it is unmounted.
        subprocess.check_call(["losetup", "--detach", device])
        image.unlink()
    try:
        yield mount_point
    finally:
        subprocess.check_call(["umount", mount_point])


class LimitedCluster(contextlib.ExitStack):
    """Three nodes with a secret, each in a cgroup, whose limit it must find by itself."""

    def __init__(self, directory: Path, limit_bytes: int, *options: str | Path) -> None:
        super().__init__()
        self.directory, self.limit_bytes, self.nodes = directory, limit_bytes, []
        secret, ports = directory / "secret", free_ports(3)
        bitacora("secret", "new", "--file", secret)
        self.admin = bitacora("secret", "admin-token", secret).strip()
        options = (*peers_option(ports), "--cluster-secret-file", secret, *options)
        try:
            for name, port in zip(("node1", "node2", "node3"), ports, strict=True):
                self.create_data_dir(name)
                node = Node(directory, *options, name=name, port=port, binary=self.launcher(name))
                self.nodes.append(self.enter_context(node))
            wait_until_ready(*(node.url for node in self.nodes))
            self.prepare()
        except BaseException:
            self.close()
            raise

    def create_data_dir(self, name: str) -> None:
        """Runs before the first start of a node."""

    def prepare(self) -> None:
        """Runs when the nodes are ready."""

    def launcher(self, name: str) -> Path:
        """A script that runs the binary in a new cgroup."""
        group = self.enter_context(memory_cgroup(name, self.limit_bytes))
        script = self.directory / f"{name}.sh"
        script.write_text(f'#!/bin/sh\necho $$ >{group}/cgroup.procs && exec {BINARY} "$@"\n')
        script.chmod(0o755)
        return script

    def call(self, method: str, path: str, body: bytes | dict | None = None, node=None) -> dict:
        """A request of the administrator, which must succeed."""
        body = json.dumps(body).encode() if isinstance(body, dict) else body
        headers = {"Authorization": f"Bearer {self.admin}"}
        status, text = (node or self.nodes[0]).request(path, method, body, headers=headers)
        assert status == 200, f"{method} {path}: {status} {text!r}"
        return json.loads(text)

    def terms(self) -> list[int]:
        return [self.call("GET", "/heartbeat", node=node)["term"] for node in self.nodes]

    def leader(self) -> Node:
        def find() -> Node | None:
            leads = (
                n for n in self.nodes if self.call("GET", "/heartbeat", node=n)["role"] == "leader"
            )
            return next(leads, None)

        return eventually("a leader", find)

    def peak_memory_bytes(self) -> list[int]:
        """Of each node, since the last call."""
        peaks = []
        for node in self.nodes:
            assert node.process.poll() is None, f"{node.name} has exited: {node.process.poll()}"
            process = Path(f"/proc/{node.process.pid}")
            peaks.append(int((process / "status").read_text().split("VmHWM:")[1].split()[0]) << 10)
            (process / "clear_refs").write_text("5")
        return peaks
