"""Backups in a real S3 server: the schedule, outages, and clusters that start from them. Needs root."""

import contextlib
import http.server
import json
import logging
import os
import re
import shutil
import subprocess
import threading
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import pytest

import s3
from cluster import BINARY, Cluster, Node, eventually, free_ports, wait_until_ready
from limited import memory_cgroup

FOLDER = "s3://backups/prod"
SCHEDULE = {
    "BITACORA_BACKUP_DIR": FOLDER,
    "BITACORA_BACKUP_INTERVAL": "1s",
    "BITACORA_BACKUPS_KEPT": "2",
}


@pytest.fixture
def store(tmp_path):
    with s3.Server(tmp_path) as server:
        server.wait_until_ready()
        server.put("backups")
        yield server


def run(env, *arguments, code=0, binary=BINARY):
    done = subprocess.run(
        [binary, *arguments], env=env, capture_output=True, text=True, timeout=200
    )
    assert code in (None, done.returncode), done.stdout + done.stderr
    return done


def put(node, value, key="key"):
    status, body = node.request(f"/v1/kv/{key}", "PUT", value)
    assert status == 200, body
    return json.loads(body)["index"]


def wait_for_backup(index, *nodes):
    """Waits until a leader reports that a restore would reach this entry."""

    def is_saved():
        reports = (json.loads(node.request("/v1/node")[1]) for node in nodes)
        return any((report.get("backup_index") or 0) >= index for report in reports)

    eventually(f"a backup of entry {index}", is_saved, 120)


def generations(env):
    lines = run(env, "backup", "list", FOLDER, "-o", "json").stdout.splitlines()
    return [row for row in map(json.loads, lines) if row["timeline"]]


def wait_for_text(node, path, text):
    eventually(f"{text} in {path}", lambda: text.encode() in node.request(path)[1], 120)


def wait_for_log(directory, node, pattern):
    log = directory / f"{node.name}.log"
    eventually(f"{pattern} in {log}", lambda: re.search(pattern, log.read_text()), 120)


def wipe(directory, nodes):
    for node in nodes:
        node.kill()
        shutil.rmtree(directory / node.name)


def begin_generation(env, node):
    """A discard begins one. Returns the name of its full backup."""
    wait_for_backup(put(node, b"saved"), node)
    index = put(node, b"discarded")
    run({}, "discard", "--until", str(index), "--url", node.url)

    def find_verified():
        new = (it for it in generations(env) if it["first_index"] > index and it["verified"])
        return next(new, None)

    return eventually("a new generation", find_verified, 120)["file"]


def reports_conflict(node):
    findings = node.request("/v1/cluster/doctor")[1]
    return b"backup_conflict" in findings and node.metric("bitacora_backup_heads") == 2


def test_the_schedule_prunes_only_its_own_backups_and_outlasts_an_outage(store, tmp_path):
    foreign = "prod/other.bitacora"
    store.put(f"backups/{foreign}", b"of another cluster")
    with Node(tmp_path, env=store.env | SCHEDULE | {"AWS_TIMEOUT": "2s"}) as node:
        wait_until_ready(node.url)
        _, *kept = (begin_generation(store.env, node) for _ in range(3))
        eventually("two are kept", lambda: [it["file"] for it in generations(store.env)] == kept)
        assert foreign in store.keys("backups")
        with store.frozen():
            # Each write must succeed.
            eventually(
                "the doctor reports the outage",
                lambda: (
                    put(node, b"x") and b"backup_failed" in node.request("/v1/cluster/doctor")[1]
                ),
                120,
            )
            assert node.metric('bitacora_snapshots_total{op="create",result="error"}') > 0
        wait_for_backup(put(node, b"after"), node)
        eventually(
            "it recovers", lambda: b"backup_failed" not in node.request("/v1/cluster/doctor")[1]
        )
    run(store.env, "backup", "verify", FOLDER)


def test_all_nodes_are_lost_under_load_with_at_most_15_seconds_of_writes(store, tmp_path):
    options = {"BITACORA_BACKUP_DIR": FOLDER, "BITACORA_RESTORE_FROM": FOLDER}
    acknowledged = {}
    done = threading.Event()

    def write(cluster, client):
        """20 writes a second."""
        for number in range(100_000):
            node = cluster.nodes[number % 3]
            key = f"load/{client}/{number}"
            if node.request(f"/v1/kv/{key}?timeout=5s", "PUT", b"x")[0] == 200:
                acknowledged[key] = time.monotonic()
            if done.wait(0.045):
                return

    with Cluster(tmp_path, store.env | options) as cluster, ThreadPoolExecutor(5) as pool:
        put(cluster.nodes[0], b"good")
        mistake = put(cluster.nodes[0], b"wrong")
        writers = [pool.submit(write, cluster, client) for client in range(5)]
        try:
            for count in (1000, 2000, 3000, 3700):
                eventually(f"{count} writes", lambda: len(acknowledged) >= count, 300)  # noqa: B023
                if count < 3700:
                    cluster.kill_leader()
            wipe(tmp_path, cluster.nodes)
        finally:
            done.set()
        for writer in writers:
            writer.result()
        for node in cluster.nodes:
            node.start()
        cluster.wait_until_ready()
        url = ("--url", cluster.nodes[0].url)
        lines = run({}, "export", "load/", *url).stdout.splitlines()
        lost = acknowledged.keys() - {json.loads(line).get("key") for line in lines}
        last = max(acknowledged.values())
        lost_s = last - min((acknowledged[key] for key in lost), default=last)
        logging.info("%d of %d writes are lost, %.1f s", len(lost), len(acknowledged), lost_s)
        assert lost_s <= 15
        run({}, "undo", str(mistake), *url)
        assert cluster.nodes[0].request("/v1/kv/key") == (200, b"good")


def test_a_bucket_with_object_lock_gets_generations(store, tmp_path):
    store.put("locked", headers=["x-amz-bucket-object-lock-enabled: true"])
    rule = "<DefaultRetention><Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention>"
    lock = f"<ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule>{rule}</Rule>"
    document = f"<ObjectLockConfiguration>{lock}</ObjectLockConfiguration>"
    store.put("locked?object-lock=", document.encode())
    folder = "s3://locked/prod"
    env = store.env | SCHEDULE | {"BITACORA_BACKUP_DIR": folder, "AWS_CHECKSUM_ALGORITHM": "sha256"}
    with Node(tmp_path, env=env) as node:
        wait_until_ready(node.url)
        wait_for_backup(put(node, b"first"), node)
        index = put(node, b"second")
        wait_for_backup(index, node)
    restored = run(store.env, "restore", folder, "--data-dir", tmp_path / "new", "-o", "json")
    assert json.loads(restored.stdout)["index"] == index


@pytest.mark.parametrize(
    ("mistake", "message"),
    [
        ({"BITACORA_BACKUP_DIR": "s3://missing/prod"}, "NoSuchBucket"),
        ({"AWS_SECRET_ACCESS_KEY": "wrong"}, "SignatureDoesNotMatch"),
        ({"AWS_ACCESS_KEY_ID": f"{s3.USER}\n"}, "failed to parse header value"),
        ({"AWS_ALLOW_HTTP": "false"}, "AWS_ALLOW_HTTP"),
    ],
)
def test_a_mistake_keeps_an_empty_node_waiting_and_one_with_data_serves(
    store, tmp_path, mistake, message
):
    env = store.env | {"BITACORA_BACKUP_DIR": FOLDER} | mistake
    with Node(tmp_path, env=env) as node:
        wait_for_text(node, "/heartbeat", message)
    with Node(tmp_path) as node:
        wait_until_ready(node.url)
    with Node(tmp_path, env=env) as node:
        wait_for_text(node, "/v1/node", message)
        put(node, b"value")


def test_a_bucket_with_versions_is_pruned_across_restarts(store, tmp_path):
    versioning = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
    store.put("backups?versioning=", versioning.encode())
    port = free_ports(1)[0]
    files = []
    for _ in range(4):
        with Node(tmp_path, port=port, env=store.env | SCHEDULE) as node:
            wait_until_ready(node.url)
            files.append(begin_generation(store.env, node))
            # A leader that saw an open run would wait 30 s before it prunes.
            eventually(
                "two are kept",
                lambda: [it["file"] for it in generations(store.env)][1:] == files[-1:],
                20,
            )
            node.stop()
    assert [it["file"] for it in generations(store.env)] == files[-2:]
    run(store.env, "backup", "verify", FOLDER)


@contextlib.contextmanager
def truncating_proxy(store, suffix):
    """Cuts off all reads of one object after its header. Yields the variables for a client."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            request = urllib.request.Request(store.url + self.path, headers=dict(self.headers))
            with urllib.request.urlopen(request, timeout=10) as response:
                self.send_response_only(response.status)
                for name, value in response.headers.items():
                    self.send_header(name, value)
                self.end_headers()
                is_cut = self.path.endswith(suffix) and "=0-" not in self.headers["Range"]
                self.wfile.write(response.read(1 if is_cut else None))

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as proxy:
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        try:
            yield s3.client_env(f"http://127.0.0.1:{proxy.server_port}")
        finally:
            proxy.shutdown()


def test_restore_skips_a_damaged_backup_but_not_one_that_it_cannot_read(store, tmp_path):
    with Node(tmp_path) as node:
        wait_until_ready(node.url)
        indexes = {}
        for name in ("old", "new"):
            indexes[name] = put(node, os.urandom(100_000))
            run(store.env, "backup", f"{FOLDER}/{name}", "--url", node.url)
        assert (
            "--force" in run(store.env, "backup", f"{FOLDER}/new", "--url", node.url, code=1).stderr
        )
        run(store.env, "backup", FOLDER, "--url", node.url, code=64)
    restore = ("restore", FOLDER, "-o", "json", "--data-dir")
    assert json.loads(run(store.env, *restore, tmp_path / "a").stdout)["index"] == indexes["new"]
    with truncating_proxy(store, "/new") as env:
        assert f"cannot read {FOLDER}/new" in run(env, *restore, tmp_path / "b", code=1).stderr
    store.put("backups/prod/new", store.get("backups/prod/new")[:-1])
    restored = run(store.env, *restore, tmp_path / "b")
    assert json.loads(restored.stdout)["index"] == indexes["old"]
    assert f"skipping {FOLDER}/new" in restored.stderr


def test_a_restore_replaces_only_the_bootstrap(store, tmp_path):
    with Cluster(tmp_path, store.env | SCHEDULE | {"BITACORA_RESTORE_FROM": FOLDER}) as cluster:
        first, second, third = cluster.nodes
        old_id = first.heartbeat()["cluster_id"]
        wait_for_backup(put(first, b"saved"), *cluster.nodes)

        wipe(tmp_path, [first])
        with second.frozen(), third.frozen():
            first.start()
            wait_for_text(first, "/heartbeat", "all its members are present")
        cluster.wait_until_ready()
        assert first.heartbeat()["cluster_id"] == old_id

        wipe(tmp_path, cluster.nodes)
        store.kill()
        for node in cluster.nodes:
            node.start()
        wait_for_text(first, "/heartbeat", "restore_from has failed")
        store.start()
        store.wait_until_ready()
        cluster.wait_until_ready()
        wait_for_text(first, "/v1/cluster", '"fault_tolerance":1')
        (new_id,) = {node.heartbeat()["cluster_id"] for node in cluster.nodes}
        assert new_id != old_id and third.request("/v1/kv/key") == (200, b"saved")

        # The folder now has the backups of two clusters.
        wait_for_backup(put(first, b"later"), *cluster.nodes)
        assert new_id in run(store.env, "backup", "verify", FOLDER).stdout


def test_with_a_key_the_bucket_has_no_plain_text_and_a_restore_needs_the_key(store, tmp_path):
    env = store.env | SCHEDULE | {"BITACORA_RESTORE_FROM": FOLDER}
    for name in ("right.key", "wrong.key"):
        (tmp_path / name).write_text(f"{os.urandom(32).hex()}\n")
    right, wrong = (("--backup-key-file", tmp_path / name) for name in ("right.key", "wrong.key"))
    # Compression does not hide random bytes.
    secret = os.urandom(64)
    with Node(tmp_path, *right, env=env) as node:
        wait_until_ready(node.url)
        put(node, secret, "in-full-backup")
        begin_generation(store.env | {"BITACORA_BACKUP_KEY_FILE": right[1]}, node)
        wait_for_backup(put(node, secret, "in-segment"), node)
        node.stop()
    files = {name: store.get(f"backups/{name}") for name in store.keys("backups")}
    assert {"lineage", "bitacora", "segment"} <= {name.rpartition(".")[2] for name in files}
    for name, content in files.items():
        is_mark = name.endswith(".mark") and not content
        assert is_mark or content.startswith(b'{"format":"bitacora-encrypted"'), name
        assert secret not in content, name

    for name, options in {"without": (), "wrong": wrong}.items():
        with Node(tmp_path, *options, name=name, env=env) as node:
            wait_for_log(tmp_path, node, "is encrypted with the key [0-9a-f]{16}")
            assert node.heartbeat()["cluster_id"] is None
    with Node(tmp_path, *right, name="right", env=env) as node:
        wait_until_ready(node.url)
        for key in ("in-full-backup", "in-segment"):
            assert node.request(f"/v1/kv/{key}") == (200, secret)


def test_with_two_heads_both_clusters_save_and_a_restore_waits_for_a_choice(store, tmp_path):
    env = store.env | SCHEDULE
    with Node(tmp_path, name="prod", env=env) as prod:
        wait_until_ready(prod.url)
        wait_for_backup(put(prod, b"first"), prod)
        (head,) = {it["timeline"] for it in generations(store.env)}
        # An empty node would wait beside the backups.
        with Node(tmp_path, name="staging") as staging:
            wait_until_ready(staging.url)
        with Node(tmp_path, name="staging", env=env) as staging:
            wait_until_ready(staging.url)
            eventually("both report it", lambda: all(map(reports_conflict, (prod, staging))), 60)
            for node in (prod, staging):
                wait_for_backup(put(node, node.name.encode()), node)

    restore = ("restore", FOLDER, "--data-dir")
    refused = run(store.env, *restore, tmp_path / "refused", code=None)
    assert refused.returncode and f"--head {head}" in refused.stderr
    assert run(store.env, "backup", "verify", FOLDER, code=None).returncode
    files = store.keys("backups")
    run(store.env, *restore, tmp_path / "explicit", "--head", head)
    assert store.keys("backups") == files

    with Node(tmp_path, "--restore-from", FOLDER, env=env) as node:
        wait_for_text(node, "/heartbeat", "restore_from has failed")
        run(store.env, "backup", "choose", FOLDER, "--head", head)
        wait_for_text(node, "/v1/cluster", '"writable":true')
        assert node.request("/v1/kv/key") == (200, b"prod")
        eventually("one head", lambda: node.metric("bitacora_backup_heads") == 1, 60)
    assert set(files) <= set(store.keys("backups"))


@pytest.mark.parametrize("source", [FOLDER, "s3://backups/typo", "s3://missing/prod"])
def test_no_empty_cluster_starts_in_place_of_a_backup(store, tmp_path, source):
    store.put("backups/prod/damaged.bitacora", b"{")
    with Node(tmp_path, "--restore-from", source, env=store.env | SCHEDULE) as node:
        wait_for_text(node, "/heartbeat", "restore_from has failed")
        assert node.heartbeat()["cluster_id"] is None


def test_a_listing_that_shows_no_new_file_does_not_count_as_empty(store, tmp_path):
    # MinIO then responds with the list of buckets.
    env = store.env | SCHEDULE | {"AWS_VIRTUAL_HOSTED_STYLE_REQUEST": "true"}
    with Node(tmp_path, "--restore-from", FOLDER, env=env) as node:
        wait_for_text(node, "/heartbeat", "restore_from has failed")
    # MinIO hides the files below the name of an object.
    store.put("backups/prod", b"file")
    with Node(tmp_path, "--restore-from", FOLDER, env=store.env | SCHEDULE) as node:
        wait_for_text(node, "/heartbeat", "restore_from has failed")


def test_a_restore_is_discarded_if_the_old_disks_return_meanwhile(store, tmp_path):
    with Cluster(tmp_path, store.env | SCHEDULE | {"BITACORA_RESTORE_FROM": FOLDER}) as cluster:
        first, *others = cluster.nodes
        old_id = first.heartbeat()["cluster_id"]
        wait_for_backup(put(first, b"saved"), *cluster.nodes)
        with store.frozen():
            put(first, b"later")
            for node in cluster.nodes:
                node.kill()
                (tmp_path / node.name).rename(tmp_path / f"{node.name}.old")
            for node in cluster.nodes:
                node.start()
            wait_for_text(first, "/heartbeat", "restoring a backup")
            wipe(tmp_path, others)
            for node in others:
                (tmp_path / f"{node.name}.old").rename(tmp_path / node.name)
                node.start()
        cluster.wait_until_ready()
        assert first.heartbeat()["cluster_id"] == old_id
        assert first.request("/v1/kv/key") == (200, b"later")


def test_a_backup_may_be_larger_than_the_memory(store, tmp_path):
    limit_mib, values = 128, 300
    with memory_cgroup("object-storage", limit_mib << 20) as group:
        limited = tmp_path / "limited"
        limited.write_text(f'#!/bin/sh\necho $$ >{group}/cgroup.procs && exec {BINARY} "$@"\n')
        limited.chmod(0o755)
        with Node(tmp_path, name="source") as node:
            wait_until_ready(node.url)
            for number in range(values):
                value = os.urandom(1 << 20)
                put(node, value, number)
            run(store.env, "backup", "s3://backups/large", "--url", node.url, binary=limited)
        options = ("--restore-from", "s3://backups/large", "--backup-dir", FOLDER)
        with Node(tmp_path, *options, env=store.env, binary=limited) as node:
            wait_for_text(node, "/v1/cluster", '"writable":true')
            assert node.request(f"/v1/kv/{values - 1}") == (200, value)
            eventually("a backup", lambda: node.metric("bitacora_backup_timestamp_seconds"), 120)
            with open(f"/proc/{node.process.pid}/status") as status:
                logging.info(next(line for line in status if line.startswith("VmHWM")))
