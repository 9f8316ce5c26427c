"""Messages of the Lock service."""

from trioetcd.api.messages.common import ResponseHeader
from trioetcd.api.schema import MaybeNone, bytes_, int64, message, nested


@message("v3lockpb.LockRequest")
class LockRequest:
    """Waits to acquire the lock `name`. The lock is released automatically when `lease` expires."""

    name: bytes = bytes_(1)
    lease: int = int64(2)


@message("v3lockpb.LockResponse")
class LockResponse:
    """The ownership key, which exists for as long as the lock is held."""

    header: ResponseHeader | MaybeNone = nested(1, lambda: ResponseHeader)
    key: bytes = bytes_(2)


@message("v3lockpb.UnlockRequest")
class UnlockRequest:
    """Releases a lock, given the `key` from its `LockResponse`."""

    key: bytes = bytes_(1)


@message("v3lockpb.UnlockResponse")
class UnlockResponse:
    """Confirms that the lock was released."""

    header: ResponseHeader | MaybeNone = nested(1, lambda: ResponseHeader)
