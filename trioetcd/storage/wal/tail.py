"""Distinguishes a torn write from corruption when the WAL ends in an invalid record.

In a crash, each 512-byte sector is written completely or not at all, in any order, and unwritten sectors of a
preallocated file read as zeros. A write may also stop at any byte. An invalid record can therefore be a torn write only
if

- one of its sectors is all zeros (ignoring bytes before the record), or
- the file is all zeros from some point within the record,

and no later record proves that it had been synced (see `durable` in `record.py`). A torn write was never acknowledged
and is discarded. Anything else is corruption, and the WAL cannot be opened.

One case is ambiguous: corruption in the last synced record is treated as a torn write if that record's data also
contains a full sector of zeros.
"""

from typing import Final

from trioetcd.storage.wal.record import HEADER_BYTES, RecordInvalid, decode_record

SECTOR_BYTES: Final = 512
_STRIDE: Final = 8
_ZEROS: Final = bytes(64 << 10)


def written_end(data: bytes) -> int:
    """Return the offset just past the last nonzero byte."""
    end = len(data)
    while end:
        chunk = data[max(end - len(_ZEROS), 0) : end]
        if chunk != _ZEROS[: len(chunk)]:
            return end - len(chunk) + len(chunk.rstrip(b"\0"))
        end -= len(chunk)
    return 0


def describe_damage(data: bytes, offset: int, fault: RecordInvalid, *, seed: int) -> str | None:
    """Describe the corruption at `offset`, or return None if it may be a torn write that is safe to discard."""
    end_of_data = written_end(data)
    witness = _find_witness(data, offset, end_of_data, seed)
    if witness is not None:
        return f"{fault.what}, and the record at offset {witness} shows that this record had been synced"
    # A complete record has a nonzero end mark after its body. If the header is invalid, the body's extent is unknown.
    last = offset + HEADER_BYTES - 1 if fault.body_end is None else fault.body_end
    if end_of_data <= last or has_empty_sector(data, offset, last + 1):
        return None
    return f"{fault.what}, which cannot be the result of a crash"


def has_empty_sector(data: bytes, start: int, end: int) -> bool:
    """Return whether any sector overlapping `data[start:end]` is all zeros, ignoring bytes before `start`."""
    while start < end:
        sector_end = min(start - start % SECTOR_BYTES + SECTOR_BYTES, len(data))
        if not any(data[start:sector_end]):
            return True
        start = sector_end
    return False


def _find_witness(data: bytes, offset: int, end_of_data: int, seed: int) -> int | None:
    for candidate in range(offset + _STRIDE, end_of_data, _STRIDE):
        if data[candidate : candidate + 4] == b"\0\0\0\0":
            continue
        try:
            record = decode_record(data, candidate, seed=seed, previous=None)
        except RecordInvalid, ValueError:
            continue
        if offset < record.durable <= candidate:
            return candidate
    return None
