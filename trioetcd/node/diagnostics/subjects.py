"""Describes requests for logs: keys and names, but never values or passwords."""

import sys
from collections.abc import Callable, Sequence
from typing import Any, Final

from trioetcd.api import messages as m

_LENGTH_MAX: Final = 512
_ITEMS_MAX: Final = 16
_FIELDS: Final = (
    *("key", "range_end", "lease", "ID", "TTL", "revision", "name", "user", "role", "leader"),
    *("memberID", "targetID", "peerURLs", "isLearner", "alarm", "action", "version"),
)
_OPERATIONS: Final = ("request_put", "request_delete_range", "request_range", "request_txn")
_PERMISSION_NAMES: Final = {int(kind): kind.name for kind in m.PermissionType}


def subject_of(message: object, *, complete: bool = False) -> dict[str, Any]:
    """Return the non-empty fields that identify what a request acts on.

    Unless `complete` is set, the result has a bounded size: strings are truncated, and all lists at all nesting levels
    share one item limit.
    """
    return _Describer(complete=complete).message(message)


def truncate[T: (bytes, str)](text: T) -> T:
    """Limit the length of client-supplied text in a log."""
    if len(text) <= _LENGTH_MAX:
        return text
    return text[:_LENGTH_MAX] + (b"..." if isinstance(text, bytes) else "...")


class _Describer:
    def __init__(self, *, complete: bool) -> None:
        self._complete = complete
        self._items_left = sys.maxsize if complete else _ITEMS_MAX

    def message(self, message: object) -> dict[str, Any]:
        if isinstance(message, m.TxnRequest):
            success = self._list(message.success, self._operation)  # operations take priority over comparisons
            failure = self._list(message.failure, self._operation)
            compare = self._list(message.compare, lambda one: self._value(one.key))
            return {"compare": compare, "success": success, "failure": failure}
        found = {name: self._value(value) for name in _FIELDS if (value := getattr(message, name, None))}
        if isinstance(message, m.PutRequest):
            found["value_bytes"] = len(message.value)
        if isinstance(message, m.AuthRoleGrantPermissionRequest) and message.perm is not None:
            kind = message.perm.permType
            found["permission"] = self.message(message.perm) | {"type": _PERMISSION_NAMES.get(kind, kind)}
        return found

    def _operation(self, operation: m.RequestOp) -> dict[str, Any]:
        return {
            kind.removeprefix("request_"): self.message(request)
            for kind in _OPERATIONS
            if (request := getattr(operation, kind)) is not None
        }

    def _value(self, value: Any) -> object:
        if isinstance(value, list):
            return self._list(value, self._value)
        if isinstance(value, m.LeaderKey):
            return self.message(value)
        return truncate(value) if type(value) in (str, bytes) and not self._complete else value

    def _list(self, items: Sequence[Any], describe: Callable[[Any], object]) -> list[object]:
        found: list[object] = []
        for item in items:
            if not self._items_left:
                return [*found, {"more": len(items) - len(found)}]
            self._items_left -= 1
            found.append(describe(item))
        return found
