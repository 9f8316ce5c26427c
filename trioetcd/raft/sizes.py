"""Entry sizes in bytes, as used by the limits in `Config`.

The *encoded* size is the entry's protobuf size. It limits batches, so that they split at the same points as in etcd.
The *payload* size counts only the data, so a size limit never rejects the empty entries that start a term or leave a
joint configuration.
"""

from collections.abc import Iterable, Sequence
from itertools import accumulate, takewhile
from operator import attrgetter

from trioetcd.raft.types import NO_LIMIT, Entry
from trioetcd.util.varint import varint_size

_data_of = attrgetter("data")


def entry_size(entry: Entry) -> int:
    """Return the protobuf size of an entry: three tagged varints plus the length-prefixed data."""
    term, index, _, data = entry
    size = 4 + varint_size(term) + varint_size(index)
    return size + 1 + varint_size(len(data)) + len(data) if data else size


def entries_size(entries: Iterable[Entry]) -> int:
    return sum(map(entry_size, entries))


def payload_size(entries: Iterable[Entry]) -> int:
    return sum(map(len, map(_data_of, entries)))


def limit_size(entries: Sequence[Entry], size_bytes_max: int) -> Sequence[Entry]:
    """Return the longest prefix within the size limit, always including the first entry."""
    if size_bytes_max >= NO_LIMIT or len(entries) <= 1:
        return entries
    totals = accumulate(map(entry_size, entries))
    fitting = sum(1 for _ in takewhile(lambda total: total <= size_bytes_max, totals))
    return entries if fitting == len(entries) else entries[: max(fitting, 1)]
