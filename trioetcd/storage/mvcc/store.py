"""The MVCC store interface used by the services."""

from typing import Any

from trioetcd.api import messages as m
from trioetcd.scheduling.slicing import complete
from trioetcd.storage.mvcc.hash import CompactionHashes, HashKv, hash_kv
from trioetcd.storage.mvcc.reader import read_range
from trioetcd.storage.mvcc.versions import Versions


class MvccStore(Versions):
    """Adds range and hash queries to `Versions`. Call them only between apply batches."""

    def __init__(self, **parts: Any) -> None:
        super().__init__(**parts)
        self.compaction_hashes = CompactionHashes(self)

    def retire(self) -> None:
        """Break the store's only reference cycle, once it has been replaced. Reads in progress are unaffected."""
        del self.compaction_hashes
        self.cache.clear()  # a stalled response would keep it in memory

    def compact(self, main: int) -> None:
        """Schedule a compaction. `compaction_hashes.run_slice` must finish before `compaction.run_slice` runs."""
        compacted = self.compact_revision
        super().compact(main)
        self.compaction_hashes.schedule(main, compacted)

    def range(self, request: m.RangeRequest) -> m.RangeResponse:
        """Read a whole range into memory in one slice, without a header. Raises COMPACTED and FUTURE_REV."""
        response = complete(read_range(self, request))
        return m.RangeResponse(None, list(response.kvs), response.more, response.count)

    def hash_kv(self, revision: int = 0) -> HashKv:
        """Return the corruption check hash at a revision (0 for the latest). Raises COMPACTED or FUTURE_REV."""
        return hash_kv(self, revision)
