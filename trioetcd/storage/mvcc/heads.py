"""The heads of large records, so that a request that needs no value does not pay for reading one.

A head is a record without its value, which is itself a valid record. Keys-only ranges, filters, most sorts and
comparisons, and puts need only heads. Smaller records are cheap enough to read whole.
"""

from typing import Final

from trioetcd.storage.mvcc.records import HEAD_BYTES, without_value

_OVERHEAD_BYTES: Final = 130  # a `bytes` object, an int, and their dict slot
_SHARE: Final = 64
"""A head is kept if it takes at most this fraction of its record's size in memory."""


class LargeHeads(dict[int, bytes]):
    """Maps revisions (the numbers of `mvcc.revision`) to heads. Compaction removes them."""

    def __init__(self) -> None:
        super().__init__()
        self.size_bytes = 0  # an estimate of their memory
        self.record_bytes_min = _SHARE * (HEAD_BYTES + _OVERHEAD_BYTES)  # about 10 KiB; no need to offer smaller ones

    def offer(self, rev: int, record: bytes) -> None:
        head = without_value(record)
        if _SHARE * (len(head) + _OVERHEAD_BYTES) <= len(record):
            self[rev] = head
            self.size_bytes += len(head) + _OVERHEAD_BYTES

    def remove(self, rev: int) -> None:
        self.size_bytes -= len(self.pop(rev)) + _OVERHEAD_BYTES
