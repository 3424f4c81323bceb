"""A cluster for all tests, and a client for an empty store."""

from collections.abc import Iterator

import pytest
from cluster import TIMEOUT_S, Cluster

import bitacora_kv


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
