"""Ordinary use kills no node for memory, and loses no write or record. Takes 45 minutes. Needs root.

The nodes have their defaults, a cluster secret and scheduled backups. BITACORA_SOAK_SEED decides
what the clients (soak.py) and the operator do, and under which of the two limits the nodes have
threads for clients. By default, each run has a new seed.
BITACORA_SOAK_SECONDS is the time under load for each limit.
"""

import collections
import contextlib
import functools
import http.client
import itertools
import json
import logging
import math
import os
import random
import re
import shutil
import signal
import subprocess
import threading
import time
from collections.abc import Iterator
from concurrent.futures import FIRST_EXCEPTION, ThreadPoolExecutor, wait
from pathlib import Path

import pytest

import logbook
from cluster import BINARY, Node, eventually, free_ports, wait_until_ready
from limited import LimitedCluster, volume
from soak import HANGING, Counter, Group, IndexFiller, Reader, Session, Writer, key_range

SEED = int(os.environ.get("BITACORA_SOAK_SEED", random.randrange(1 << 32)))
LOAD_S = float(os.environ.get("BITACORA_SOAK_SECONDS", 370))
RECOVERY_S = 180
FULL_DISK_S = 15
LIMITS_MIB = [256, 1024]
# A volume is this many times as large as the memory. The history gets a fifth of it.
VOLUME_FACTOR = 8


def thread_options(limit_mib: int) -> list[str]:
    """The threads for clients that a machine with many cores would start under this limit."""
    return [f"--http-threads={limit_mib // 256}"]


def take_free_space(path: Path) -> None:
    # The file keeps what was allocated before the disk was full.
    with path.open("ab") as file, contextlib.suppress(OSError):
        os.posix_fallocate(file.fileno(), file.tell(), shutil.disk_usage(path).total)


class SoakCluster(LimitedCluster):
    """Each node has a volume of its own."""

    def volume(self, name: str) -> Path:
        return self.directory / f"{name}-volume"

    def create_data_dir(self, name: str) -> None:
        data = self.enter_context(volume(self.volume(name), VOLUME_FACTOR * self.limit_bytes))
        (data / "data").mkdir()
        (self.directory / name).symlink_to(data / "data")

    def count_starts(self) -> dict[Node, int]:
        """Includes the restarts of a node within its process."""
        logs = {node: self.directory / f"{node.name}.log" for node in self.nodes}
        return {node: log.read_text().count('"event":"started"') for node, log in logs.items()}

    def restart_reasons(self, node: Node) -> list[str]:
        """Why the node has restarted within its process, the oldest reason first."""
        log = (self.directory / f"{node.name}.log").read_text()
        return re.findall(r'"event":"restart".*?"reason":"(\w+)"', log)


class Operator:
    """Disturbs the cluster. No node may exit unless the operator stops it, or restart by itself
    unless it has a fault."""

    def __init__(self, cluster: SoakCluster, clients: list) -> None:
        self.cluster, self.clients, self.stopped = cluster, clients, None
        self.expected_starts = dict.fromkeys(cluster.nodes, 1)
        self.faulty = set()

    def observe(self, seconds: float) -> None:
        for client in wait(self.clients, seconds, FIRST_EXCEPTION).done:
            client.result()
        for node in self.cluster.nodes:
            code = node.process.poll()
            assert node is self.stopped or code is None, f"{node.name} has exited with {code}"

    def is_healthy(self) -> bool:
        self.observe(0.5)
        if any(node.request("/readyz")[0] != 200 for node in self.cluster.nodes):
            return False
        diagnosis = self.cluster.call("GET", "/v1/cluster/doctor")
        return diagnosis["fault_tolerance"] == 1 and len(diagnosis["nodes"]) == 3

    def run(self, chance: random.Random) -> None:
        events = [self.restart, self.crash, self.stay_away, self.hang, self.lose_disk, self.back_up]
        events += [self.fill_disk, self.fill_all_disks]
        deadline = time.monotonic() + LOAD_S
        for number, event in enumerate(itertools.cycle(chance.sample(events, len(events)))):
            if number >= len(events) and time.monotonic() > deadline:
                return
            self.observe(LOAD_S / 15)
            self.check_starts()
            node, peaks = chance.choice(self.cluster.nodes), self.cluster.peak_memory_bytes()
            logging.info(
                "peaks of %s MiB; %s: %s", [it >> 20 for it in peaks], node.name, event.__name__
            )
            event(node)
            eventually("the cluster recovers", self.is_healthy, RECOVERY_S)
            self.check_starts()
            logbook.check_beginnings(self.cluster)

    def check_starts(self) -> None:
        starts = self.cluster.count_starts()
        for node, count in starts.items():
            if count == self.expected_starts[node]:
                continue
            reasons = self.cluster.restart_reasons(node)
            logging.info("%s has restarted itself; all its reasons: %s", node.name, reasons)
            assert node in self.faulty, f"{node.name} has restarted itself: {reasons}"
        self.expected_starts = starts
        self.faulty.clear()

    def start(self, node: Node) -> None:
        self.expected_starts[node] += 1
        node.start()

    def restart(self, node: Node) -> None:
        node.stop()
        assert node.process.returncode == 0
        self.start(node)

    def crash(self, node: Node) -> None:
        node.kill()
        self.start(node)

    def stay_away(self, node: Node) -> None:
        node.kill()
        self.stopped = node
        self.observe(LOAD_S / 8)
        self.stopped = None
        self.start(node)

    def hang(self, node: Node) -> None:
        """Unlike after a restart, the node receives a snapshot while its memory is in use."""
        self.faulty.add(node)
        HANGING.add(node)
        node.process.send_signal(signal.SIGSTOP)
        try:
            self.observe(LOAD_S / 12)
        finally:
            node.process.send_signal(signal.SIGCONT)
            HANGING.remove(node)

    def lose_disk(self, node: Node) -> None:
        node.kill()
        data = (self.cluster.directory / node.name).resolve()
        shutil.rmtree(data)
        data.mkdir()
        self.faulty.add(node)
        self.start(node)

    def fill_disk(self, *nodes: Node) -> None:
        """Another program takes all free space, also that which the node frees."""
        self.faulty.update(nodes)
        files = [self.cluster.volume(node.name) / "foreign" for node in nodes]
        for _ in range(FULL_DISK_S):
            for file in files:
                take_free_space(file)
            self.observe(1)
        for file in files:
            file.unlink()

    def fill_all_disks(self, _: Node) -> None:
        self.fill_disk(*self.cluster.nodes)

    def back_up(self, node: Node) -> None:
        """In the node's own cgroup, as with `kubectl exec`. The node may refuse it under load."""
        command = [f"./{node.name}.sh", "backup", "--force", "--url", node.url, "manual.bitacora"]
        options = {"cwd": self.cluster.directory, "env": {"BITACORA_TOKEN": self.cluster.admin}}

        def save() -> bool:
            self.observe(1)
            code = subprocess.call(command, **options)
            assert code >= 0, "the command was killed"
            return code == 0

        eventually("a backup", save, RECOVERY_S)


def run_load(cluster: SoakCluster, sessions: list) -> None:
    done = threading.Event()

    def work(session) -> None:
        while not done.is_set():
            session.step()

    with ThreadPoolExecutor(len(sessions)) as pool:
        operator = Operator(cluster, [pool.submit(work, session) for session in sessions])
        try:
            operator.run(random.Random(SEED + cluster.limit_bytes))
        finally:
            done.set()
    operator.observe(0)
    operator.check_starts()


def check_groups(session: Session, groups: list[Group]) -> None:
    """Reads the groups that may exist. The total shows that no deleted one has come back."""
    present = [it for it in groups if it.acknowledged is not None or it.possible - {None}]
    for group in present:
        session.retry(group.check, session)

    def count(folder: str) -> int:
        return session.grpc("KV/Range", count_only=True, **key_range(folder)).count

    assert count("data") == sum(count(it.folder) if it.possible else it.keys for it in present)


def restore_last_backup(cluster: LimitedCluster) -> Node:
    """Waits for a scheduled backup with all writes, and starts a node from it under the limit."""
    index, directory = cluster.call("DELETE", "/v1/kv/none")["index"], cluster.directory

    def is_saved() -> bool:
        report = cluster.call("GET", "/v1/node", node=cluster.leader())
        return (report["backup_index"] or 0) >= index

    # The pause between full backups grows while the disks are full.
    eventually("a backup", is_saved, 900)
    backup, launcher, port = directory / "backups", cluster.launcher("new"), free_ports(1)[0]
    options = [
        "--node-id=new",
        f"--advertise=http://127.0.0.1:{port}",
        "--data-dir",
        directory / "new",
    ]
    subprocess.check_call([launcher, "restore", backup, *options])
    node = cluster.enter_context(Node(directory, name="new", port=port, binary=launcher))
    wait_until_ready(node.url)
    return node


@pytest.mark.timeout(LOAD_S + 2400)
@pytest.mark.parametrize("limit_mib", LIMITS_MIB)
def test_no_node_is_killed_and_no_write_is_lost(tmp_path, limit_mib):
    options = ["--backup-dir=backups", "--backups-kept=2"]
    if limit_mib == LIMITS_MIB[SEED % 2]:
        options += thread_options(limit_mib)
    logging.info("BITACORA_SOAK_SEED=%d: %s", SEED, " ".join(options))
    with SoakCluster(tmp_path, limit_mib << 20, *options) as cluster:
        writer = functools.partial(Writer, max_bytes=cluster.limit_bytes // 8)
        # More data than memory, which no writer deletes.
        base = writer(cluster.nodes, cluster.admin, f"{SEED}/base")
        base.size_bytes = 100_000
        while base.held_bytes() <= cluster.limit_bytes:
            base.retry(base.write, base.new_group())

        kinds = enumerate([writer] * 3 + [IndexFiller] + [Reader] * 2 + [Counter])
        sessions = [kind(cluster.nodes, cluster.admin, f"{SEED}/{n}") for n, kind in kinds]
        run_load(cluster, sessions)
        counts = sum((session.counts for session in sessions), collections.Counter())
        logging.info("%s", dict(counts))
        expected = {"write", "delete", "increment", "ranges", "stream", "etcd_watch", "state_full"}
        expected.add("disk_full")
        assert expected <= counts.keys(), "the load has proved too little"
        groups = [
            group for it in [base, *sessions] if isinstance(it, Writer) for group in it.groups
        ]
        check_groups(Session(cluster.nodes, cluster.admin, ""), groups)
        logging.info("%d equal records", logbook.compare(cluster))
        check_groups(Session([restore_last_backup(cluster)], cluster.admin, ""), groups)
        logging.info("peaks of %s MiB", [it >> 20 for it in cluster.peak_memory_bytes()])


@pytest.mark.parametrize("options", [[], thread_options(256)], ids=["default", "threads"])
def test_large_reads_in_a_loop_kill_no_node(tmp_path, options):
    with LimitedCluster(tmp_path, 256 << 20, *options) as cluster:
        for key in range(3):
            cluster.call("PUT", f"/v1/kv/a{key}", b"v" * 1_000_000)

        def read(seed: int) -> None:
            session = Session(cluster.nodes[:1], cluster.admin, str(seed))
            for _ in range(50):
                session.attempt(
                    session.http, "POST", "/v3/kv/range", {"key": "YQ==", "range_end": "Yg=="}
                )
            assert session.counts["http"] > 25

        with ThreadPoolExecutor(4) as pool:
            list(pool.map(read, range(4)))
        assert max(cluster.peak_memory_bytes()) < cluster.limit_bytes


def delete_jobs(cluster: LimitedCluster, keys: int) -> int:
    """Adds keys to the prefix `jobs/`, deletes it, and returns the index of that record."""
    for first in range(0, keys, 2000):
        batch = (f"jobs/{n:095}" for n in range(first, first + 2000))
        cluster.call("POST", "/write", dict.fromkeys(batch, "v" * 20))
    delete = {"then": [{"op": "delete", "prefix": "jobs/"}]}
    return cluster.call("POST", "/v1/txn?acks=all", delete)["index"]


@contextlib.contextmanager
def readers(cluster: LimitedCluster, count: int, *request) -> Iterator[list]:
    """Connections of another tenant to the first node, which have all sent this request."""
    token = cluster.call("POST", "/v1/tokens", {"name": "reader", "read": ["jobs/"]})["token"]
    with contextlib.ExitStack() as stack:
        connections = []
        for _ in range(count):
            connection = http.client.HTTPConnection("127.0.0.1", cluster.nodes[0].port, timeout=120)
            connections.append(stack.enter_context(contextlib.closing(connection)))
            connection.request(*request, headers={"Authorization": f"Bearer {token}"})
        yield connections


@pytest.mark.parametrize("api", ["http", "etcd"])
def test_many_watchers_get_a_large_record_while_another_tenant_writes(tmp_path, api):
    with LimitedCluster(tmp_path, 256 << 20) as cluster:
        index = delete_jobs(cluster, 12_000)
        create = {"key": "am9icy8=", "range_end": "am9iczA=", "start_revision": index}
        request = {
            "http": ("GET", f"/v1/watch?prefix=jobs/&prev=true&from={index}"),
            "etcd": ("POST", "/v3/watch", json.dumps({"create_request": create})),
        }[api]

        def count_deletes(connection: http.client.HTTPConnection) -> int:
            counts = (line.upper().count(b'"DELETE"') for line in connection.getresponse())
            return next(filter(None, counts), 0)

        with readers(cluster, 200, *request) as connections, ThreadPoolExecutor(200) as pool:
            counts = [pool.submit(count_deletes, connection) for connection in connections]
            while wait(counts, 0.1).not_done:
                cluster.call("PUT", "/v1/kv/other?timeout=30s", b"1")
        assert {count.result() for count in counts} == {12_000}
        assert max(cluster.peak_memory_bytes()) < cluster.limit_bytes // 2


def directory_bytes(directory: Path) -> int:
    total = 0
    for file in directory.iterdir():
        with contextlib.suppress(FileNotFoundError):
            total += file.stat().st_size
    return total


@pytest.mark.timeout(1200)
def test_quiet_keys_keep_their_versions_while_heartbeats_turn_the_history_over(tmp_path):
    limit_bytes = 32 << 20
    heartbeat_bytes = 32 << 10
    options = [f"--history-max-bytes={limit_bytes}", "--snapshot-log-bytes=8MiB"]
    with LimitedCluster(tmp_path, 256 << 20, *options) as cluster:
        for version, group in itertools.product(range(12), range(10)):
            # Every second value is in a value table.
            value = str(version) * (1 + 300 * (group % 2))
            puts = [{"key": f"quiet/{group}/{n}", "value": value} for n in range(100)]
            cluster.call("POST", "/v1/txn", {"then": puts})

        leader = cluster.leader()
        away = next(node for node in cluster.nodes if node is not leader)
        directories = [tmp_path / node.name / "state" for node in cluster.nodes]
        peak_bytes = 0
        for turn in range(20):
            # It returns with a snapshot.
            if turn == 5:
                away.kill()
            if turn == 15:
                away.start()
            for number in range(limit_bytes // heartbeat_bytes):
                path = f"/v1/kv/heartbeat/{number % 20}?timeout=60s"
                cluster.call("PUT", path, os.urandom(heartbeat_bytes), node=leader)
                if number % 50 == 0:
                    peak_bytes = max(peak_bytes, *map(directory_bytes, directories))
        logging.info("the tables have had at most %d MiB", peak_bytes >> 20)
        # Garbage may double the history, and new tables wait for a checkpoint and a retention.
        assert peak_bytes < 4 * limit_bytes

        wait_until_ready(away.url)
        for node, group, number in itertools.product(cluster.nodes, range(10), range(100)):
            history = cluster.call("GET", f"/v1/history/quiet/{group}/{number}", node=node)
            assert history["complete_from"] > 15 * limit_bytes // heartbeat_bytes
            versions = [change["version"] for change in history["changes"]]
            assert versions == list(range(12, 2, -1)), f"{node.name}: quiet/{group}/{number}"

        def history_bytes(node: Node) -> float:
            headers = {"Authorization": f"Bearer {cluster.admin}"}
            metrics = node.request("/metrics", headers=headers)[1].decode()
            return float(re.search(r"^bitacora_history_size_bytes (.+)$", metrics, re.M)[1])

        def is_within_limit() -> bool:
            return max(map(history_bytes, cluster.nodes)) < limit_bytes * 3 // 2

        eventually("the history is within its limit", is_within_limit, 60)


def test_a_deleted_prefix_returns_after_heartbeats_and_a_million_short_lived_keys(tmp_path):
    limit_bytes = 32 << 20
    heartbeat_bytes = 32 << 10
    options = [f"--history-max-bytes={limit_bytes}", "--snapshot-log-bytes=8MiB"]
    with LimitedCluster(tmp_path, 256 << 20, *options) as cluster:

        def run(token: str, *arguments: str) -> str:
            env = {"BITACORA_TOKEN": token, "BITACORA_URL": cluster.nodes[0].url}
            return subprocess.check_output([BINARY, *arguments], env=env, text=True)

        def create_writer(name: str) -> str:
            rights = {"name": name, "read": [""], "write": [""]}
            return cluster.call("POST", "/v1/tokens", rights)["token"]

        author, tidier = create_writer("author"), create_writer("tidier")
        for number in range(1000):
            headers = {"Authorization": f"Bearer {author}"}
            path, value = f"/v1/kv/quiet/{number}", str(number).encode()
            assert cluster.nodes[0].request(path, "PUT", value, headers=headers)[0] == 200
        before = run(author, "export", "quiet/").splitlines()[1:]
        # The keys have to be older than those of the queue, also if a node stalls.
        time.sleep(30)
        run(tidier, "del", "--prefix", "quiet/", "--yes", "-m", "tidy up")
        deleted = run(author, "log", "--prefix=quiet/", "-n1").split()[0]

        directories = [tmp_path / node.name / "state" for node in cluster.nodes]
        leader, peak_bytes = cluster.leader(), 0
        for batch in range(2000):
            jobs = dict.fromkeys((f"jobs/{batch}/{number}" for number in range(500)), "v")
            cluster.call("POST", "/write?timeout=60s", jobs, node=leader)
            delete = {"then": [{"op": "delete", "prefix": "jobs/"}]}
            cluster.call("POST", "/v1/txn?timeout=60s", delete, node=leader)
            for number in range(math.ceil(20 * limit_bytes / heartbeat_bytes / 2000)):
                path = f"/v1/kv/heartbeat/{number}?timeout=60s"
                cluster.call("PUT", path, os.urandom(heartbeat_bytes), node=leader)
            if batch % 10 == 0:
                peak_bytes = max(peak_bytes, *map(directory_bytes, directories))
        peaks = [it >> 20 for it in cluster.peak_memory_bytes()]
        logging.info("at most %d MiB of tables, and %s MiB of memory", peak_bytes >> 20, peaks)
        assert peak_bytes < 4 * limit_bytes
        assert cluster.call("GET", "/v1/history/jobs/0/0")["complete_from"] > 20_000

        run(author, "undo", deleted, "-m", "they were needed")
        after = run(author, "export", "quiet/").splitlines()[1:]
        assert [json.loads(it).get("value") for it in after] == [
            json.loads(it).get("value") for it in before
        ]
        for node, number in itertools.product(cluster.nodes, range(1000)):
            page = cluster.call("GET", f"/v1/history/quiet/{number}", node=node)
            authors = [change["author"] for change in page["changes"]]
            assert authors == ["author", "tidier", "author"], f"{node.name}: quiet/{number}"


def test_a_large_delete_is_found_and_rolled_back_while_another_client_writes(tmp_path):
    with LimitedCluster(tmp_path, 256 << 20) as cluster, ThreadPoolExecutor(1) as pool:
        env = {"BITACORA_TOKEN": cluster.admin, "BITACORA_URL": cluster.nodes[0].url}

        def run(*arguments: str) -> str:
            return subprocess.check_output([BINARY, *arguments], env=env, text=True)

        delete_jobs(cluster, 120_000)
        index, record = run("log", "--prefix=jobs/", "-n1").split(maxsplit=1)
        assert record.endswith("and 119997 more\n")
        before = str(int(index) - 1)
        rollback = pool.submit(run, "rollback", "--prefix=jobs/", "--to", before, "--yes")
        while wait([rollback], 0.01).not_done:
            cluster.call("PUT", "/v1/kv/other?timeout=30s", b"1")
        assert "120000 written" in rollback.result()
        now, then = run("export", "jobs/"), run("export", "jobs/", "--at", before)
        assert now.splitlines()[1:] == then.splitlines()[1:]
        logging.info("peaks of %s MiB", [it >> 20 for it in cluster.peak_memory_bytes()])


def test_readers_that_stall_in_values_with_many_escapes_kill_no_node(tmp_path):
    """A control character takes six bytes in JSON. These values are the end of a large record."""
    with LimitedCluster(tmp_path, 256 << 20) as cluster:
        for n in range(20):
            cluster.call("PUT", f"/v1/kv/jobs/z{n}", b"\1" * 1_000_000)
        path = f"/v1/log?from={delete_jobs(cluster, 20_000)}&limit=1"

        def read_to_first_escape(response: http.client.HTTPResponse) -> bool:
            with contextlib.suppress(OSError, http.client.HTTPException):
                return any(b"\\u0001" in it for it in iter(lambda: response.read(1 << 16), b""))
            return False

        with readers(cluster, 80, "GET", path) as connections, ThreadPoolExecutor(80) as pool:
            # All are admitted before the first one reaches a large value.
            responses = [connection.getresponse() for connection in connections]
            stalled = [pool.submit(read_to_first_escape, response) for response in responses]
            eventually("a reader stalls", lambda: any(it.done() and it.result() for it in stalled))
            # The others stall too, are refused, or wait for memory.
            wait(stalled, 10)
            assert max(cluster.peak_memory_bytes()) < cluster.limit_bytes * 3 // 4
            for node in cluster.nodes:
                node.kill()


@pytest.mark.timeout(600)
def test_keys_that_leave_gaps_neither_kill_a_node_nor_stop_writes_for_ever(tmp_path):
    """One key in ten stays of each size, so the allocator can return few pages."""
    with LimitedCluster(tmp_path, 256 << 20) as cluster:
        session = Session(cluster.nodes, cluster.admin, "")
        delete = {"then": [{"op": "delete", "prefix": "old/"}]}
        for size in (1100, 1600, 2200, 3200, 4000, 300, 500, 700, 1300, 2700, 900, 1900, 400):
            for first in range(0, (24 << 20) // (size + 192), 100):
                keys = (
                    f"{'old' if n % 10 else 'kept'}/{size}/{n}".ljust(size, "x")
                    for n in range(first, first + 100)
                )
                session.retry(session.http, "POST", "/write", dict.fromkeys(keys, ""))
            session.retry(session.http, "POST", "/v1/txn", delete)
            logging.info("peaks of %s MiB", [it >> 20 for it in cluster.peak_memory_bytes()])
        assert session.counts["overloaded"], "the load has proved too little"
