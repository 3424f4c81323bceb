"""Keys and values in the JSON of the HTTP API, and as Python objects.

Bytes that are not UTF-8 are in base64: `value_base64` replaces `value`.
"""

import base64
import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta, timezone
from enum import Enum
from typing import Any, TypeAlias

from ._errors import InvalidValue

Json: TypeAlias = dict[str, Any]
Value: TypeAlias = str | bytes | bool | int | float | Mapping[str, Any] | Sequence[Any] | None
"""A storable value: text, bytes, or anything that `json.dumps` takes."""
At: TypeAlias = int | datetime | timedelta
"""An earlier state: after an index, at a time, or this long ago."""
TEXT_TYPES = ("text/", "application/yaml", "application/x-yaml", "application/toml")
DOCUMENT_EXTENSIONS = (".yaml", ".yml", ".toml")
TEXT = "text/plain; charset=utf-8"
BYTES = "application/octet-stream"


class _TypedText(str):
    """Text that was read with a content type, which it keeps when it is written."""

    content_type: str


class _TypedBytes(bytes):
    """The same for bytes."""

    content_type: str


class Unreadable(Enum):
    """Stands for a former value that a node cannot return. It cannot be written."""

    ERASED = "erased"
    """An administrator has erased it."""
    DAMAGED = "damaged"
    """This node cannot read it from its disk. Another one may."""


@dataclass(frozen=True, repr=False)
class Item:
    """A key at one moment. For a missing or deleted key, `exists` is false and `value` is None.

    Reading `value` raises `InvalidValue` if it should be JSON and does not parse. So such a value
    does not keep you from reading the other items of a history or a log. There, `value` may also be
    `Unreadable`.
    """

    key: str
    value: Any
    index: int
    """The position in the log of the key's last change. 0: there is no such key."""
    exists: bool = True

    def __getattribute__(self, name: str) -> Any:
        found = super().__getattribute__(name)
        if isinstance(found, InvalidValue):
            raise found
        return found

    def __repr__(self) -> str:
        fields = ", ".join(f"{name}={value!r}" for name, value in vars(self).items())
        return f"{type(self).__name__}({fields})"


@dataclass(frozen=True, kw_only=True, repr=False)
class Version(Item):
    """A key after one of its changes, with the author and the time of that change."""

    author: str
    time: datetime


@dataclass(frozen=True)
class Change:
    """What a write did to a key."""

    before: Item
    after: Item


@dataclass(frozen=True)
class Record:
    """What a committed entry did, or a bookmark: no record is missing up to its index."""

    index: int
    kind: str
    """`write`, `undo`, `expiry` and others, or `bookmark`, which has none of the fields below."""
    time: datetime | None = None
    author: str = ""
    outcome: str = ""
    """`applied`, `rejected` or `duplicate`. Only an applied record has changes."""
    changes: tuple[Change, ...] = ()
    message: str | None = None
    """The reason that the author has given."""
    undoes: int | None = None
    """Of an `undo`: the index that it reverts."""
    until: int | None = None
    """The last index that a `restore` has brought back, or a `discard` or `retention` removes."""


@dataclass(frozen=True)
class Ack:
    """One voter in a receipt."""

    node: str
    role: str
    """`leader` or `follower`."""
    state: str
    """`durable`, or `pending`, which is not an error."""
    ms: float | None
    """Milliseconds from the proposal until the write was on the disk of this node."""


@dataclass(frozen=True)
class Receipt:
    """A committed write: its position in the log, and which nodes have it on disk."""

    index: int
    term: int
    acks: tuple[Ack, ...]
    quorum: int
    """How many of the `acks` are a majority."""


def receipt(document: Json) -> Receipt:
    """Parse the response to a write."""
    acks = (Ack(it["node"], it["role"], it["state"], it.get("ms")) for it in document["acks"])
    return Receipt(document["index"], document["term"], tuple(acks), document["quorum"])


def read_query(stale: bool, at: At | None) -> Json:
    """Return the parameters of a read."""
    query: Json = {"consistency": "stale"} if stale else {}
    return query if at is None else query | {"at": moment(at)}


def moment(at: At) -> int | str:
    """Return a point in the history as a parameter."""
    if isinstance(at, datetime):
        return at.astimezone(timezone.utc).isoformat()
    if isinstance(at, timedelta):
        return f"{at // timedelta(milliseconds=1)}ms"
    return at


def prefix_fields(prefix: str) -> Json:
    """Return a prefix as fields of a JSON object."""
    return _fields("prefix", key_bytes(prefix))


def key_fields(key: str) -> Json:
    """Return the key as fields of a JSON object."""
    return _fields("key", key_bytes(key))


def key_bytes(key: str) -> bytes:
    """Return the bytes of a key. Like a Python file name, it can hold bytes that are not UTF-8."""
    if not isinstance(key, str):
        raise TypeError(f"a key must be text, not {key!r}")
    return key.encode("utf-8", "surrogateescape")


def encode(key: str, value: Value) -> tuple[str, bytes]:
    """Return the content type, which may be empty, and the bytes of a value."""
    kind = value.content_type if isinstance(value, _TypedText | _TypedBytes) else ""
    if isinstance(value, str) and not _is_json(kind):
        # Without a type, the node keeps that of the key.
        is_document = isinstance(key, str) and key.lower().endswith(DOCUMENT_EXTENSIONS)
        return kind or ("" if is_document else TEXT), value.encode()
    if isinstance(value, bytes | bytearray | memoryview):
        return kind or BYTES, bytes(value)
    text = json.dumps(value, ensure_ascii=False, allow_nan=False, separators=(",", ":"))
    return kind or "application/json", text.encode()


def put(key: str, value: Value) -> Json:
    """Return the operation that sets a key."""
    kind, data = encode(key, value)
    return {"op": "put", **key_fields(key), **_fields("value", data), "content_type": kind}


def item(document: Json, index: int = 0) -> Item:
    """Parse a key with its value, or a change of it at `index`."""
    key = _data(document, "key").decode("utf-8", "surrogateescape")
    if document.get("op") == "delete":
        return Item(key, None, index, exists=False)
    index = document.get("modify_index", index)
    if document.get("erased"):
        return Item(key, Unreadable.ERASED, index)
    if document.get("damaged"):
        return Item(key, Unreadable.DAMAGED, index)
    try:
        content_type = document.get("content_type", "")
        value = _with_type(_decode(_data(document, "value"), content_type), content_type)
    except (ValueError, RecursionError) as error:
        value = InvalidValue(f"the value of {key!r} is not valid JSON: {error}. Write a valid one")
    return Item(key, value, index)


def record(document: Json) -> Record:
    """Parse a line of the log."""
    index = document["index"]
    if "kind" not in document:
        return Record(index, "bookmark")
    changes = tuple(change(it, index) for it in document.get("changes", []))
    return Record(
        index,
        document["kind"],
        _time(document),
        document["author"],
        document["outcome"],
        changes,
        document.get("message"),
        document.get("undoes"),
        document.get("until"),
    )


def version(document: Json) -> Version:
    """Parse a change in the history of a key."""
    after = item(document, document["index"])
    return Version(**vars(after), author=document["author"], time=_time(document))


def _time(document: Json) -> datetime:
    return datetime.fromtimestamp(document["time_ms"] / 1000, timezone.utc)


def change(document: Json, index: int) -> Change:
    """Parse what the write at `index` does to a key."""
    after = item(document, index)
    missing = Item(after.key, None, 0, exists=False)
    return Change(item(document["prev"]) if "prev" in document else missing, after)


def _fields(name: str, data: bytes) -> Json:
    try:
        return {name: data.decode()}
    except UnicodeDecodeError:
        return {f"{name}_base64": base64.b64encode(data).decode()}


def _data(document: Json, name: str) -> bytes:
    if f"{name}_base64" in document:
        return base64.b64decode(document[f"{name}_base64"])
    return str(document.get(name, "")).encode()


def _essence(content_type: str) -> str:
    return content_type.partition(";")[0].strip().lower()


def _is_json(content_type: str) -> bool:
    kind = _essence(content_type)
    return kind == "application/json" or kind.endswith("+json")


def _with_type(value: Any, content_type: str) -> Any:
    """Attach a content type that `encode` would not give the value."""
    if content_type in ("", TEXT, BYTES) or not isinstance(value, str | bytes):
        return value
    typed = _TypedText(value) if isinstance(value, str) else _TypedBytes(value)
    typed.content_type = content_type
    return typed


def _decode(data: bytes, content_type: str) -> Any:
    kind = _essence(content_type)
    if _is_json(kind):
        return json.loads(data.decode())
    if kind and not kind.startswith(TEXT_TYPES) and not kind.endswith("+yaml"):
        return data
    try:
        return data.decode()
    except UnicodeDecodeError:
        return data
