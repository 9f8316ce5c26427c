"""Predicts which other deletions a repair would make permanent, by filling a quota.

A member whose storage or memory is nearly full compacts its oldest history, until about three quarters are in use. So a
deletion is endangered if the repair passes that threshold, and the history before the deletion is too small to make up
for it. The repair's own former values are such history, which is why the earliest mistake can often be undone alone.

The store does not record why a key was deleted. A deletion counts as a possible mistake if its keys had no lease, are
still missing, and were deleted by the revision that is being undone, by one large revision, or by a long run of
revisions in a folder that gained no key meanwhile and is no queue.
"""

import re
from bisect import bisect_left, bisect_right
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Container, Iterable, Iterator, Sequence
from itertools import accumulate, batched, groupby
from typing import Final, NamedTuple

from trioetcd.api import messages as m
from trioetcd.client import Client, Compacted, PermissionDenied, RolledBack, mod_revision_of
from trioetcd.client.operations.watch import revision_of
from trioetcd.client.recipes.layouts import Kind, classify
from trioetcd.storage.mvcc.footprint import LIST_BYTES, REVISION_BYTES
from trioetcd.storage.mvcc.records import HEAD_BYTES
from trioetcd.tools.batches import keys_where
from trioetcd.tools.keys.selection import Mistake, Selection, Span, merged
from trioetcd.tools.keys.writer import OPS_MAX

STORAGE_START_PERCENT: Final = 90
MEMORY_START_PERCENT: Final = 85
TARGET_PERCENT: Final = 75
BINS: Final = 4096
"""These are the figures of `node/compaction/when_full.py`. A compaction ends at one of `BINS` parts of the history."""
_MARGIN_PERCENT: Final = 1  # for the error of the estimates
_LARGE_SHARE: Final = 1 / 32  # of a quota
_BULK_KEYS: Final = 100
_TWO_LEVELS: Final = re.compile(rb"/?(?:[^/]*/){0,2}")


def top_folder(key: bytes) -> bytes:
    """Return the first two levels. One is too coarse, because an application's folder often has settings and jobs."""
    return bytes(_TWO_LEVELS.findall(key)[0])


class Quota(NamedTuple):
    """One of a member's two quotas."""

    used_bytes: int
    limit_bytes: int
    is_memory: bool

    def growth_bytes(self, count: int, size_bytes: int) -> int:
        """Return the cost of putting back deleted keys with this total size. Compacting their deletion frees it."""
        return count * (LIST_BYTES + 2 * REVISION_BYTES) if self.is_memory else count * HEAD_BYTES + size_bytes

    def overwritten_bytes(self, count: int, size_bytes: int) -> int:
        return count * REVISION_BYTES if self.is_memory else count * HEAD_BYTES + size_bytes

    def is_filled_by(self, growth_bytes: int) -> bool:
        """Return whether the growth causes a compaction. A small one does not if that is due anyway."""
        start = MEMORY_START_PERCENT if self.is_memory else STORAGE_START_PERCENT
        before, after = (100 * size / self.limit_bytes for size in (self.used_bytes, self.used_bytes + growth_bytes))
        is_large = growth_bytes >= _LARGE_SHARE * self.limit_bytes
        return after >= start - _MARGIN_PERCENT if is_large else before < start <= after


class _Deletion(NamedTuple):
    revision: int
    key: bytes
    size_bytes: int
    create_revision: int
    is_job: bool


class Loss(NamedTuple):
    """The keys of one folder that may have been deleted by mistake."""

    folder: bytes
    key_count: int
    size_bytes: int
    spans: Sequence[Span]
    """In order. They delete no other missing key under `folder`, and create none of these."""


class Forecast:
    """`is_own` selects the keys of the repair. Of the other deleted keys, only the names are held in memory."""

    def __init__(self, client: Client, mistake: Mistake, is_own: Callable[[bytes], bool]) -> None:
        self._client, self._mistake, self._is_own = client, mistake, is_own

    async def losses(self, quotas: Iterable[Quota], count: int, size_bytes: int) -> list[Loss]:
        """Return the losses that writing `count` keys may cause. One repair of them all endangers no further ones."""
        growths = {quota: quota.growth_bytes(count, size_bytes) for quota in quotas}
        growths = {quota: growth for quota, growth in growths.items() if quota.is_filled_by(growth)}
        while growths:
            try:
                return await self._predict(await self._readable_prefixes(), growths)
            except RolledBack:
                raise
            except Compacted:  # this has changed the history that is left to lose
                continue
        return []

    async def _readable_prefixes(self) -> list[bytes]:
        """Return the widest folders around the selection that this user may read."""
        found: list[bytes] = []
        for prefix in self._mistake.whole_selection.prefixes:
            folders = [b"", *(prefix[: slash.end()] for slash in re.finditer(rb"/", prefix)), prefix]
            for folder in () if prefix.startswith(tuple(found)) else folders:
                try:
                    await self._client.get(folder, prefix=True, count_only=True)
                except PermissionDenied:
                    continue
                found.append(folder)
                break
        return found

    async def _predict(self, prefixes: Sequence[bytes], growths: dict[Quota, int]) -> list[Loss]:
        counts, sizes, latest = Counter[int](), Counter[int](), dict[bytes, _Deletion]()
        revisions = 0
        for prefix in prefixes:
            async with self._client.history(prefix, prefix=True, deletions=True) as events:
                async for event in events:
                    if (old := event.prev_kv) is None:
                        continue
                    revision, size_bytes = revision_of(event), len(old.key) + len(old.value)
                    counts[revision] += 1
                    sizes[revision] += size_bytes
                    latest.pop(old.key, None)
                    if self._is_other(old, revision):
                        is_job = classify(old.key, old.value, old.lease).kind is not Kind.OTHER
                        latest[old.key] = _Deletion(revision, old.key, size_bytes, old.create_revision, is_job)
                revisions = events.revision - events.compact_revision

        def is_large(count: int, size_bytes: int) -> bool:
            return any(quota.growth_bytes(count, size_bytes) >= _LARGE_SHARE * quota.limit_bytes for quota in growths)

        bulk = {part.span.first for part in self._mistake.parts if not part.span.is_range}
        bulk |= {
            revision for revision, count in counts.items() if count >= _BULK_KEYS or is_large(count, sizes[revision])
        }
        losses = await self._find_losses(latest.values(), bulk, is_large)
        ends = [loss.spans[0].first - revisions // BINS for loss in losses]  # the history before each is freed first
        freed = {quota: [0] * (len(ends) + 1) for quota in growths}
        for quota, parts in freed.items():
            for revision, count in counts.items():
                parts[bisect_right(ends, revision)] += quota.growth_bytes(count, sizes[revision])
        if _count_reached(losses, growths, freed):  # only now is it worth downloading the rest of the history
            for prefix in prefixes:
                await self._add_overwritten(prefix, ends, freed)
        return losses[: _count_reached(losses, growths, freed)]

    def _is_other(self, old: m.KeyValue, revision: int) -> bool:
        if old.lease or self._is_own(old.key) or old.key not in Selection((b"",), self._mistake.selection.excluded):
            return False
        parts = self._mistake.parts
        return not any(first <= revision <= last and old.key in selection for (first, last), selection, _ in parts)

    async def _find_losses(
        self, deletions: Iterable[_Deletion], bulk: Container[int], is_large: Callable[[int, int], bool]
    ) -> list[Loss]:
        """Return the possible mistakes, oldest first."""
        folders: defaultdict[bytes, list[_Deletion]] = defaultdict(list)
        deeper: defaultdict[bytes, list[int]] = defaultdict(list)  # the revisions of the folders below each
        for deletion in deletions:
            folders[folder := top_folder(deletion.key)].append(deletion)
            for outer in {b"", *(folder[: slash.end()] for slash in re.finditer(rb"/", folder))} - {folder}:
                deeper[outer].append(deletion.revision)
        losses = []
        for folder, found in folders.items():
            missing = await self._still_missing([deletion for deletion in found if deletion.revision in bulk])
            spans = [Span(deletion.revision, deletion.revision) for deletion in missing]
            barriers = sorted([*deeper[folder], *(deletion.revision for deletion in found if deletion.is_job)])
            for run in _runs([deletion for deletion in found if not (deletion.revision in bulk or deletion.is_job)]):
                if is_large(len(run), sum(deletion.size_bytes for deletion in run)):
                    missing += (lost := await self._still_missing(run))
                    spans += _spans_between([deletion.revision for deletion in lost], barriers)
            if missing:
                size_bytes = sum(deletion.size_bytes for deletion in missing)
                losses.append(Loss(folder, len(missing), size_bytes, merged(spans)))
        return sorted(losses, key=lambda loss: loss.spans[0])

    async def _still_missing(self, deletions: Collection[_Deletion]) -> list[_Deletion]:
        missing: list[_Deletion] = []
        for part in batched(deletions, OPS_MAX, strict=False):
            keys = {*await keys_where(self._client, [mod_revision_of(deletion.key) == 0 for deletion in part])}
            missing += [deletion for deletion in part if deletion.key in keys]
        return missing

    async def _add_overwritten(self, prefix: bytes, ends: Sequence[int], freed: dict[Quota, list[int]]) -> None:
        """Count the values that later puts have replaced. A value from before the history counts as empty."""
        value_sizes: dict[bytes, int] = {}
        async with self._client.history(prefix, prefix=True) as events:
            async for event in events:
                if (part := bisect_right(ends, revision_of(event))) == len(ends):
                    break
                former_bytes = len(event.key) + value_sizes.pop(event.key, 0)
                if event.type == m.EventType.PUT and event.kv is not None:
                    value_sizes[event.key] = len(event.kv.value)
                    for quota, parts in freed.items() if event.kv.version > 1 else ():
                        parts[part] += quota.overwritten_bytes(1, former_bytes)


def _runs(deletions: Sequence[_Deletion]) -> Iterator[list[_Deletion]]:
    """Split the deletions wherever one of their keys was created. A loop only deletes, but a program also creates."""
    creations = sorted(deletion.create_revision for deletion in deletions)
    for _, run in groupby(sorted(deletions), key=lambda deletion: bisect_left(creations, deletion.revision)):
        yield [*run]


def _spans_between(revisions: Iterable[int], barriers: Sequence[int]) -> Iterator[Span]:
    """Cover the sorted revisions with spans that contain no other of the sorted `barriers`."""

    def position(revision: int) -> tuple[int, int]:
        return bisect_left(barriers, revision), bisect_right(barriers, revision)

    for _, group in groupby(revisions, key=position):
        covered = [*group]
        yield Span(covered[0], covered[-1])


def _count_reached(losses: Sequence[Loss], growths: dict[Quota, int], freed: dict[Quota, list[int]]) -> int:
    """Return how many losses a compaction reaches, if each one that it reaches is repaired too."""
    reached = 0
    for quota, growth_bytes in growths.items():
        wanted_bytes = quota.used_bytes + growth_bytes - (TARGET_PERCENT - _MARGIN_PERCENT) * quota.limit_bytes // 100
        for number, (loss, freed_bytes) in enumerate(zip(losses, accumulate(freed[quota]), strict=False), start=1):
            if freed_bytes >= wanted_bytes:
                break
            wanted_bytes += quota.growth_bytes(loss.key_count, loss.size_bytes)
            reached = max(reached, number)
    return reached
