"""Client of bitacora, a replicated key-value store."""

from ._async import AsyncClient, AsyncTransaction, connect_async
from ._errors import Conflict, Error, InvalidValue, LockLost, NotAllowed, NotApplied, Unknown
from ._sessions import Lease, Lock
from ._sync import Client, Transaction, connect
from ._values import Ack, At, Change, Item, Receipt, Record, Unreadable, Value, Version

__all__ = [
    "Ack",
    "AsyncClient",
    "AsyncTransaction",
    "At",
    "Change",
    "Client",
    "Conflict",
    "Error",
    "InvalidValue",
    "Item",
    "Lease",
    "Lock",
    "LockLost",
    "NotAllowed",
    "NotApplied",
    "Receipt",
    "Record",
    "Transaction",
    "Unknown",
    "Unreadable",
    "Value",
    "Version",
    "connect",
    "connect_async",
]
