"""A cluster for all tests, and a client for an empty store."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from cluster import TIMEOUT_S, Cluster

import bitacora_kv


@pytest.fixture(autouse=True)
def no_login(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep the login of the developer out of the tests."""
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))


@pytest.fixture(scope="session")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Three nodes."""
    with Cluster(tmp_path_factory.mktemp("nodes")) as cluster:
        yield cluster


@pytest.fixture
def kv(cluster: Cluster) -> Iterator[bitacora_kv.Client]:
    """Return a client of the nodes. No key exists."""
    with bitacora_kv.connect(cluster.urls, timeout=TIMEOUT_S) as kv:
        with kv.transaction() as t:
            for key in kv:
                del t[key]
        yield kv
