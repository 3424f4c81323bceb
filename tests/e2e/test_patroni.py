"""Patroni and PostgreSQL on bitacora: a rollback repairs the configuration, and the primary stays.

Needs root, because PostgreSQL runs as `nobody`.
"""

import contextlib
import json
import shutil
import subprocess
import tempfile
from pathlib import Path

import pytest
import yaml

from cluster import ROOT, Cluster, Process, bitacora, eventually, fetch, free_ports

pytestmark = pytest.mark.timeout(900)

PACKAGES = ["patroni[etcd3]==4.1.6", "psycopg[binary]==3.3.11"]
PREFIX = "/service/demo/"
WAIT_S = 120
# Keeps the capability to read files, because the programs may be below a private directory.
AS_NOBODY = ["setpriv", "--reuid=nobody", "--regid=nogroup", "--clear-groups"]
AS_NOBODY += ["--inh-caps=+dac_read_search", "--ambient-caps=+dac_read_search"]


def install(script: str, *arguments: str) -> Path:
    return Path(subprocess.check_output([ROOT / ".ci" / script, *arguments], text=True).strip())


class Member(Process):
    """Patroni with its PostgreSQL."""

    def __init__(self, name: str, directory: Path, cluster: Cluster) -> None:
        self.name = name
        self.postgres = install("conda", "postgresql", "postgresql=18")
        api_port, self.port = free_ports(2)
        self.url = f"http://127.0.0.1:{api_port}"
        api, database = f"127.0.0.1:{api_port}", f"127.0.0.1:{self.port}"
        parameters = {"work_mem": "4MB", "unix_socket_directories": str(directory)}
        config = {
            "scope": "demo",
            "name": name,
            "etcd3": {"hosts": [url.removeprefix("http://") for url in cluster.urls]},
            "restapi": {"listen": api, "connect_address": api},
            "bootstrap": {"dcs": {"loop_wait": 2, "postgresql": {"parameters": parameters}}},
            "postgresql": {
                "listen": database,
                "connect_address": database,
                "bin_dir": str(self.postgres),
                "data_dir": str(directory / name),
                "pgpass": str(directory / f"{name}.pgpass"),
                "pg_hba": [f"host {it} all 127.0.0.1/32 trust" for it in ("all", "replication")],
                "authentication": {
                    "superuser": {"username": "postgres"},
                    "replication": {"username": "replicator"},
                },
            },
        }
        path = directory / f"{name}.yml"
        path.write_text(yaml.safe_dump(config))
        patroni = install("venv", "patroni", *PACKAGES) / "patroni"
        super().__init__([*AS_NOBODY, patroni, path], directory / f"{name}.log")

    def __exit__(self, *_: object) -> None:
        # After SIGKILL, PostgreSQL would keep running. Patroni sometimes ignores SIGINT.
        self.process.terminate()
        try:
            self.process.wait(WAIT_S)
        finally:
            self.kill()

    def wait_for_role(self, role: str) -> None:
        def has_role() -> bool:
            return fetch(f"{self.url}/{role}")[0] == 200

        eventually(f"{self.name} is {role}: {self._log}", has_role, WAIT_S)

    def call(self, method: str, path: str, document: dict) -> None:
        status, body = fetch(self.url + path, method, json.dumps(document).encode(), WAIT_S)
        assert status == 200, body

    def query(self, sql: str) -> str:
        psql = [self.postgres / "psql", "-h127.0.0.1", f"-p{self.port}", "-Upostgres", "-Atc", sql]
        return subprocess.run(psql, capture_output=True, text=True, check=False).stdout.strip()

    def wait_for_work_mem(self, size: str) -> None:
        eventually(f"{self.name} has {size}", lambda: self.query("show work_mem") == size, WAIT_S)


def test_a_rollback_repairs_two_wrong_edits_after_a_switchover(tmp_path):
    with contextlib.ExitStack() as stack:
        cluster = stack.enter_context(Cluster(tmp_path))
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        shutil.chown(directory, "nobody")
        stack.callback(lambda: [shutil.copy(log, tmp_path) for log in directory.glob("*.log")])

        def run(*arguments: str) -> str:
            return bitacora(*arguments, "--url", ",".join(cluster.urls))

        old = stack.enter_context(Member("pg0", directory, cluster))
        old.wait_for_role("primary")
        new = stack.enter_context(Member("pg1", directory, cluster))
        new.wait_for_role("replica")
        good = run("log", "-n1").split()[0]

        for size in ("4GB", "8GB"):
            old.call("PATCH", "/config", {"postgresql": {"parameters": {"work_mem": size}}})
        old.call("POST", "/switchover", {"leader": "pg0", "candidate": "pg1"})
        new.wait_for_role("primary")
        old.wait_for_role("replica")
        new.wait_for_work_mem("8GB")
        assert 'postgresql.parameters.work_mem: "4MB" → "4GB"' in run("log", f"{PREFIX}config")

        leader = run("get", f"{PREFIX}leader", "-o", "json")
        with pytest.raises(subprocess.CalledProcessError) as skipped:
            run("rollback", "--prefix", PREFIX, "--to", good, "--yes")
        assert skipped.value.returncode == 6
        assert f"{PREFIX}leader: skipped" in skipped.value.output
        for member in (old, new):
            member.wait_for_work_mem("4MB")
        assert run("get", f"{PREFIX}leader", "-o", "json") == leader
        assert [member.query("select pg_is_in_recovery()") for member in (old, new)] == ["t", "f"]
