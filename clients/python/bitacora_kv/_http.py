"""Adapts `httpx` to `_cluster`. No `httpx` exception escapes."""

import codecs
import functools
import json
import os
import re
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
FILE_MAX_BYTES = 4 << 20


def prepare(
    urls: str | list[str] | None, timeout: float, token: Token | None, ca_file: str | None
) -> tuple[Cluster, Options]:
    """Validate the connection settings. Defaults come from the environment, then the login."""
    urls = urls or os.environ.get("BITACORA_URL") or []
    nodes = [node.strip() for node in (urls.split(",") if isinstance(urls, str) else urls)]
    # A stray comma leaves an empty element. A list of only those is refused below.
    nodes = [node for node in nodes if node] or nodes
    login = _login_for(nodes)
    token = token or os.environ.get("BITACORA_TOKEN")
    if not token and (token_file := os.environ.get("BITACORA_TOKEN_FILE")):
        # For each request, because the file may change.
        token = functools.partial(_read_text, token_file)
    token = token or login.get("token")
    ca_file = ca_file or os.environ.get("BITACORA_CA_FILE")
    ca = _read_text(ca_file) if ca_file else login.get("ca")
    nodes = nodes or login.get("urls") or ([_own_node()] if token else LOCAL)
    nodes = [_normalize_url(node, is_secure=bool(token or ca)) for node in nodes]
    options: Options = {
        # A watch and a client that waits for a lock each have a connection of their own.
        "limits": httpx.Limits(max_connections=None, max_keepalive_connections=20),
        "trust_env": False,
    }
    if token:
        options["auth"] = _bearer_auth(token)
    if ca:
        # `ssl` takes only ASCII. Comments, and the marks of joined files, may have more.
        options["verify"] = ssl.create_default_context(cadata=re.sub(r"[^\x00-\x7f]", "", ca))
    return Cluster(nodes, timeout), options


def _read_text(path: str | Path) -> str:
    """Read a file in UTF-8, or in what its byte order mark says."""
    with open(path, "rb") as file:
        data = file.read(FILE_MAX_BYTES + 1)
    if len(data) > FILE_MAX_BYTES:
        raise ValueError(f"{path} is too large: the limit is {FILE_MAX_BYTES} bytes")
    is_utf16 = data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    try:
        return data.decode("utf-16" if is_utf16 else "utf-8-sig")
    except UnicodeDecodeError as error:
        raise ValueError(f"{path} is not valid {error.encoding}; save it as UTF-8") from None


def _own_node() -> str:
    """Return the node that `BITACORA_LISTEN` names. Any user may listen on a guessed port."""
    host, _, port = os.environ.get("BITACORA_LISTEN", "").strip().rpartition(":")
    if not host:
        raise ValueError(
            "there is a token, but no URL, and a token goes to no address that is only guessed. "
            "Name the nodes, as in BITACORA_URL=127.0.0.1:5000"
        )
    host = {"0.0.0.0": "127.0.0.1", "[::]": "[::1]"}.get(host, host)  # noqa: S104
    return f"{host}:{port}"


def _login_for(nodes: list[str]) -> dict[str, Any]:
    """Return what `bitacora login` has saved, unless one of these nodes is not among its own."""
    config = os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config")
    file = Path(config, "bitacora", "login.json")
    try:
        login: dict[str, Any] = json.loads(_read_text(file))
        known = {_authority(url) for url in login["urls"]}
    except OSError:
        return {}
    except (ValueError, KeyError, TypeError, AttributeError) as error:
        raise ValueError(f"{file} is corrupt: run `bitacora login` again") from error
    return login if known.issuperset(map(_authority, nodes)) else {}


def _split_url(url: str) -> tuple[str, str]:
    """Return the scheme, and the rest without the query and the fragment that a browser shows."""
    scheme, _, rest = re.split("[?#]", url, maxsplit=1)[0].rpartition("://")
    return scheme.lower(), rest.rstrip("/")


def _authority(url: str) -> str:
    return _split_url(url)[1].lower()


def _normalize_url(node: str, *, is_secure: bool) -> str:
    """Check a URL, and choose its scheme.

    With a token or a CA, remote nodes are always contacted over TLS, regardless of the URL:
    eavesdroppers must not read the token.
    """
    scheme, authority = _split_url(node)
    invalid = f"{node!r} is not the URL of a node, like http://127.0.0.1:5000"
    if '"' in node or "'" in node:
        raise ValueError(f"{invalid}; remove its quotes")
    # A proxy may add a path, but this one would become a part of each key.
    if authority.split("/")[1:2] == ["v1"]:
        raise ValueError(f"{invalid}; remove its path")
    try:
        host = httpx.URL(f"http://{authority}").host
    except httpx.InvalidURL:
        host = ""
    if not host or scheme not in ("", "http", "https"):
        raise ValueError(invalid)
    is_local = host in ("127.0.0.1", "::1", "localhost")
    uses_tls = scheme == "https" or (is_secure and not is_local)
    return f"{'https' if uses_tls else 'http'}://{authority}"


def _bearer_auth(token: Token) -> Callable[[httpx.Request], httpx.Request]:
    def authorize(request: httpx.Request) -> httpx.Request:
        text = (token if isinstance(token, str) else token()).strip()
        # The error of `httpx` would quote the token.
        if not re.fullmatch(r"[ !#-&(-~]*", text):
            raise ValueError("a token is one word, without quotes, a comment or a second line")
        request.headers["Authorization"] = f"Bearer {text}"
        return request

    return authorize


def arguments(request: Request) -> dict[str, Any]:
    """Return the arguments of `httpx` for a request."""
    return {
        "method": request.method,
        "url": request.url,
        "headers": httpx.Headers(request.headers, encoding="utf-8"),
        "content": request.body,
        "timeout": request.timeout,
    }


def is_stream(response: httpx.Response) -> bool:
    """Whether the response is a node's watch stream."""
    return response.status_code == 200 and "bitacora-node" in response.headers


def reply(response: httpx.Response) -> Reply:
    """Convert a node's response. Its body must have been read."""
    headers = response.headers
    page = None
    if "bitacora-next-index" in headers:
        page = {
            "index": int(headers.get("bitacora-index", 0)),
            "next_index": int(headers["bitacora-next-index"]),
            "has_more": headers.get("bitacora-has-more") == "true",
        }
    return Reply(response.status_code, response.content, "bitacora-node" in headers, page=page)


def no_reply(error: httpx.HTTPError) -> Reply:
    """Convert a transport error."""
    was_sent = not isinstance(error, httpx.ConnectError | httpx.ConnectTimeout | httpx.PoolTimeout)
    timed_out = isinstance(error, httpx.TimeoutException)
    why = "timed out" if timed_out else str(error) or type(error).__name__
    return Reply(why=why, was_sent=was_sent)
