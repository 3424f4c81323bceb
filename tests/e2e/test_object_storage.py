"""Backups in a real S3 server: the schedule, outages, and clusters that start from them. Needs root."""

import contextlib
import http.server
import json
import logging
import os
import shutil
import subprocess
import threading
import urllib.request

import pytest

import s3
from cluster import BINARY, Cluster, Node, eventually, wait_until_ready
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
    assert done.returncode == code, done.stdout + done.stderr
    return done


def put(node, value, key="key"):
    status, body = node.request(f"/v1/kv/{key}", "PUT", value)
    assert status == 200, body
    return json.loads(body)["index"]


def wait_for_backup(store, node, index):
    """Returns the key of a backup that has this entry."""
    prefix = f"prod/{node.heartbeat()['cluster_id']}-"

    def find():
        own = (key for key in store.keys("backups") if key.startswith(prefix))
        return next((key for key in own if key >= f"{prefix}{index:020}"), None)

    return eventually(f"a backup of entry {index}", find, 120)


def wait_for_text(node, path, text):
    eventually(f"{text} in {path}", lambda: text.encode() in node.request(path)[1], 120)


def wipe(directory, nodes):
    for node in nodes:
        node.kill()
        shutil.rmtree(directory / node.name)


def test_the_schedule_prunes_only_its_own_backups_and_outlasts_an_outage(store, tmp_path):
    foreign = f"prod/{'0' * 32}-{1:020}.bitacora"
    store.put(f"backups/{foreign}", b"of another cluster")
    with Node(tmp_path, env=store.env | SCHEDULE | {"AWS_TIMEOUT": "2s"}) as node:
        wait_until_ready(node.url)
        keys = [wait_for_backup(store, node, put(node, b"%d" % number)) for number in range(3)]
        eventually("two are kept", lambda: store.keys("backups") == [foreign, *keys[1:]])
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
        wait_for_backup(store, node, put(node, b"after"))
        eventually(
            "it recovers", lambda: b"backup_failed" not in node.request("/v1/cluster/doctor")[1]
        )
    for key in store.keys("backups")[1:]:
        run(store.env, "backup", "verify", f"s3://backups/{key}")


@pytest.mark.parametrize(
    ("mistake", "message"),
    [
        ({"BITACORA_BACKUP_DIR": "s3://missing/prod"}, "NoSuchBucket"),
        ({"AWS_SECRET_ACCESS_KEY": "wrong"}, "SignatureDoesNotMatch"),
        ({"AWS_ACCESS_KEY_ID": f"{s3.USER}\n"}, "cannot write to"),
        ({"AWS_ALLOW_HTTP": "false"}, "AWS_ALLOW_HTTP"),
        ({"BITACORA_BACKUP_DIR": "/proc/backups"}, "cannot create"),
    ],
)
def test_each_node_reports_a_mistake_at_its_start_and_serves(store, tmp_path, mistake, message):
    with Cluster(tmp_path, store.env | {"BITACORA_BACKUP_DIR": FOLDER} | mistake) as cluster:
        for node in cluster.nodes:
            wait_for_text(node, "/v1/node", message)
            put(node, b"value")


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
        wait_for_backup(store, first, put(first, b"saved"))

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
        newest = wait_for_backup(store, first, put(first, b"later"))
        assert newest in run(store.env, "backup", "verify", FOLDER).stdout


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
        wait_for_backup(store, first, put(first, b"saved"))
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
