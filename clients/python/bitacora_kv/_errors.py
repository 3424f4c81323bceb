"""Client exceptions. Each message suggests a next step."""


class Error(Exception):
    """A request failed."""

    def __init__(self, message: str, code: str = "") -> None:
        super().__init__(message)
        self.code = code
        """The error code of the HTTP API, if a node returned one."""


class NotApplied(Error):
    """Nothing was changed, and nothing will be."""


class NotAllowed(NotApplied):
    """The token lacks a right, or is missing, expired or revoked (`unauthenticated`)."""


class Conflict(NotApplied):
    """Another client was first: it holds the lock, or has changed a key."""


class Unknown(Error):
    """The write may have been applied, or may still be."""

    def __init__(self, message: str, write: str = "") -> None:
        super().__init__(message)
        self.write = write
        """For `kv.cancel`, which resolves the outcome. `LockLost` has none."""


class LockLost(Unknown):
    """The lock expired inside its block, so another client may have held it meanwhile."""


class InvalidValue(Error, ValueError):
    """A value has the content type JSON, but does not parse."""
