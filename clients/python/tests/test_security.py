"""Clients of a node that demands TLS and a token."""

import asyncio
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import httpx
import pytest
from cluster import TIMEOUT_S, Node, bitacora, wait_until_ready

import bitacora_kv
from bitacora_kv import Client, NotAllowed, NotApplied
from bitacora_kv._http import _read_text

APP: dict[str, Any] = {"read": ["app/"], "write": ["app/"]}
"""The rights of a token for the keys that start with app/."""


class SecureNode:
    """A node with a cluster secret."""

    def __init__(self, directory: Path) -> None:
        secret, ca_file = directory / "cluster.secret", directory / "ca.pem"
        secret.write_text(bitacora("secret", "new"))
        ca_file.write_text(bitacora("secret", "ca", str(secret)))
        self._admin = bitacora("secret", "admin-token", str(secret)).strip()
        self.node = Node(directory, "--cluster-secret-file", secret)
        self.url, self.ca_file = f"https://127.0.0.1:{self.node.port}", str(ca_file)
        wait_until_ready(self.node.url)

    def request(self, method: str, path: str, body: Any = None) -> Any:
        """Send a request as an administrator."""
        headers = {"Authorization": f"Bearer {self._admin}"}
        with httpx.Client(headers=headers, timeout=TIMEOUT_S, trust_env=False) as http:
            return http.request(method, self.node.url + path, json=body).raise_for_status().json()

    def token(self, name: str) -> str:
        """Create a token for the keys that start with app/."""
        return str(self.request("POST", "/v1/tokens", {"name": name, **APP})["token"])

    def connect(self, token: Any, timeout: float = TIMEOUT_S) -> Client:
        """Return a client with a token."""
        return bitacora_kv.connect(self.url, timeout, token=token, ca_file=self.ca_file)


@pytest.fixture(scope="module")
def secure(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SecureNode]:
    """Return a node that runs."""
    secure = SecureNode(tmp_path_factory.mktemp("secure"))
    yield secure
    secure.node.kill()


def test_a_token_allows_its_keys_and_no_others(secure: SecureNode) -> None:
    with secure.connect(secure.token("web")) as kv:
        kv["app/a"] = 1
        with kv.lock("app/lock"), kv.transaction() as t:
            t["app/a"] += 1
        assert dict(kv.items("app/a")) == {"app/a": 2}
        with pytest.raises(NotAllowed, match='read the key "other"') as refused:
            kv["other"]
        assert refused.value.code == "permission_denied"
        with pytest.raises(NotAllowed, match='write the key "other"'):
            kv["other"] = 1
        with pytest.raises(NotAllowed, match="read all keys"):
            list(kv)


def test_a_client_needs_a_token_and_the_certificate_of_the_cluster(secure: SecureNode) -> None:
    for token in (None, "a word"):
        with secure.connect(token) as kv, pytest.raises(NotAllowed) as refused:
            kv["app/a"]
        assert refused.value.code == "unauthenticated"
    with (
        bitacora_kv.connect(secure.url, timeout=0.5) as kv,
        pytest.raises(NotApplied, match="CERTIFICATE_VERIFY_FAILED"),
    ):
        kv["app/a"]


def test_a_token_can_be_replaced_while_a_client_runs(secure: SecureNode) -> None:
    tokens = [secure.token("first")]
    with secure.connect(lambda: tokens[-1]) as kv:
        kv["app/b"] = 1
        changes = kv.watch("app/b")
        assert next(changes).value == 1
        secure.request("DELETE", "/v1/tokens/first")
        with pytest.raises(NotAllowed):
            kv["app/b"]
        with pytest.raises(NotAllowed):
            next(changes)
        tokens.append(secure.token("second"))
        assert kv["app/b"] == 1


def test_the_environment_can_configure_everything(
    secure: SecureNode, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    token_file = tmp_path / "token"
    token_file.write_text(secure.token("environment") + "\n")
    monkeypatch.setenv("BITACORA_URL", secure.url)
    monkeypatch.setenv("BITACORA_TOKEN_FILE", str(token_file))
    monkeypatch.setenv("BITACORA_CA_FILE", secure.ca_file)

    async def main() -> None:
        async with bitacora_kv.connect_async() as kv:
            await kv.put("app/c", 1)
            assert await kv.get("app/c") == 1
            with pytest.raises(NotAllowed):
                await kv.get("other")

    asyncio.run(main())


def test_the_login_is_used_only_for_its_nodes(
    secure: SecureNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    bitacora("login", secure.url, "--secret", Path(secure.ca_file).with_name("cluster.secret"))
    monkeypatch.delenv("BITACORA_URL", raising=False)
    with bitacora_kv.connect(timeout=TIMEOUT_S) as kv:
        assert kv.put("login", 1).quorum == 1
    other_name = f"localhost:{secure.node.port}"
    with bitacora_kv.connect(other_name, TIMEOUT_S) as kv, pytest.raises(NotAllowed):
        kv["login"]


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_files_may_have_a_byte_order_mark(tmp_path: Path, encoding: str) -> None:
    file = tmp_path / "token"
    file.write_text("bita_0", encoding=encoding)
    assert _read_text(file) == "bita_0"
    file.write_bytes(b"\xf1")
    with pytest.raises(ValueError, match="UTF-8"):
        _read_text(file)
