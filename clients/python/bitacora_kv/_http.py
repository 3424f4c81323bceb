"""Adapts `httpx` to `_cluster`. No `httpx` exception escapes."""

import os
import ssl
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeAlias

import httpx

from ._cluster import LOCAL, Cluster, Reply, Request

Token: TypeAlias = str | Callable[[], str]
"""A token, or a function that returns the current one."""
Options: TypeAlias = dict[str, Any]
"""Keyword arguments for an `httpx` client."""


def prepare(
    urls: str | list[str] | None, timeout: float, token: Token | None, ca_file: str | None
) -> tuple[Cluster, Options]:
    """Validate the connection settings. Defaults come from the environment."""
    urls = urls or os.environ.get("BITACORA_URL") or LOCAL
    token = token or os.environ.get("BITACORA_TOKEN")
    if not token and (token_file := os.environ.get("BITACORA_TOKEN_FILE")):
        token = Path(token_file).read_text  # For each request, because the file may change.
    ca_file = ca_file or os.environ.get("BITACORA_CA_FILE")
    nodes = urls.split(",") if isinstance(urls, str) else urls
    nodes = [_normalize_url(node.strip(), is_secure=bool(token or ca_file)) for node in nodes]
    options: Options = {
        # A watch and a client that waits for a lock each have a connection of their own.
        "limits": httpx.Limits(max_connections=None, max_keepalive_connections=20),
        "trust_env": False,
    }
    if token:
        options["auth"] = _bearer_auth(token)
    if ca_file:
        options["verify"] = ssl.create_default_context(cadata=Path(ca_file).read_text())
    return Cluster(nodes, timeout), options


def _normalize_url(node: str, *, is_secure: bool) -> str:
    """Check a URL, and choose its scheme.

    With a token or a CA, remote nodes are always contacted over TLS, regardless of the URL:
    eavesdroppers must not read the token.
    """
    scheme, _, authority = node.rpartition("://")
    try:
        host = httpx.URL(f"http://{authority}").host
    except httpx.InvalidURL:
        host = ""
    if not host or scheme not in ("", "http", "https"):
        raise ValueError(f"{node!r} is not the URL of a node, like http://127.0.0.1:5000")
    is_local = host in ("127.0.0.1", "::1", "localhost")
    uses_tls = scheme == "https" or (is_secure and not is_local)
    return f"{'https' if uses_tls else 'http'}://{authority.rstrip('/')}"


def _bearer_auth(token: Token) -> Callable[[httpx.Request], httpx.Request]:
    def authorize(request: httpx.Request) -> httpx.Request:
        text = token if isinstance(token, str) else token()
        request.headers["Authorization"] = f"Bearer {text.strip()}"
        return request

    return authorize


def arguments(request: Request) -> dict[str, Any]:
    """Return the arguments of `httpx` for a request."""
    return {
        "method": request.method,
        "url": request.url,
        "headers": request.headers,
        "content": request.body,
        "timeout": request.timeout,
    }


def is_stream(response: httpx.Response) -> bool:
    """Whether the response is a node's watch stream."""
    return response.status_code == 200 and "bitacora-node" in response.headers


def reply(response: httpx.Response) -> Reply:
    """Convert a node's response. Its body must have been read."""
    return Reply(response.status_code, response.content, "bitacora-node" in response.headers)


def no_reply(error: httpx.HTTPError) -> Reply:
    """Convert a transport error."""
    was_sent = not isinstance(error, httpx.ConnectError | httpx.ConnectTimeout | httpx.PoolTimeout)
    timed_out = isinstance(error, httpx.TimeoutException)
    why = "timed out" if timed_out else str(error) or type(error).__name__
    return Reply(why=why, was_sent=was_sent)
