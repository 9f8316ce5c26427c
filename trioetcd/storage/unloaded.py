"""Stands in for the index and the leases of a member that has freed them, to load a snapshot in their place.

Requests may be in the middle of reading them. Failing every access ensures that none takes the store to be empty.
"""

from typing import Any, Never

from trioetcd.api.errors import ApiError, Code


class StoreUnloaded(ApiError):
    def __init__(self) -> None:
        super().__init__(Code.UNAVAILABLE, "etcdserver: the member is installing a snapshot; retry, or use another")


class _Unloaded:
    def __init__(self, count: int) -> None:
        self._count = count

    def __len__(self) -> int:
        return self._count

    def __getattr__(self, _: object) -> Never:
        raise StoreUnloaded

    __getitem__ = __contains__ = __getattr__


def unloaded(count: int = 0) -> Any:
    """Return a container that has only its former length, for the metrics."""
    return _Unloaded(count)
