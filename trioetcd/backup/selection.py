"""Finds a restore point in a continuous backup. These functions block.

The summaries show which generation has the point, so few segments are read, and those are kept for the restore.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from math import inf
from typing import Final, NamedTuple

from trioetcd.backup.archive import BackupError, WrongKey, format_time
from trioetcd.backup.continuity import Link, furthest, links, overlapping
from trioetcd.backup.generation import Archive, Generation, Place
from trioetcd.storage.changes import Changes

_CHOOSE: Final = "choose one with --generation"


class Target(NamedTuple):
    """The point to restore: a revision, a time or, by default, the latest state."""

    revision: int | None = None
    time_ms: int | None = None


class Point(NamedTuple):
    """The state after the record at `place`, but not beyond `revision`. Without a place, the revision is enough."""

    generation: Generation
    revision: int
    place: Place | None = None

    @classmethod
    def last_of(cls, generation: Generation) -> Point:
        if generation.end.problem is not None:
            raise generation.end.problem
        return cls(generation, generation.end.revision, Place(generation.segment_count, inf))


def choose(
    archive: Archive, target: Target, *, number: int | None = None, warn: Callable[[str], None] = lambda _: None
) -> list[Point]:
    """Find the target in any generation, or in the one with `number`. Raises `BackupError` unless it is unambiguous.

    Any points after the first have the same revision, and can be restored instead if the first is damaged.
    """
    generations: list[Generation] = []
    problems: dict[int, BackupError] = {}
    for one, found in archive.open_each([one for one in archive.numbers() if number in (None, one)]):
        if isinstance(found, BackupError):
            if not archive.has_expired(one, found):
                problems[one] = found
        elif found.is_complete:
            generations.append(found)
    if not generations and not problems:
        what = "no backup" if number is None else f"no complete generation {number}"
        raise BackupError(f"{archive.store.locate()} contains {what}")
    if target != Target():
        return _find(generations, target, [str(problem) for problem in problems.values()])
    if problems and (not generations or max(problems) > generations[-1].number):
        raise problems[max(problems)]
    return [latest(generations, warn)]


def latest(generations: list[Generation], warn: Callable[[str], None]) -> Point:
    """Return the last point of complete generations, which are ordered oldest first."""
    newest = generations[-1]
    newest.check_key()
    for earlier, link, later in links(generations):
        if link.needs_choice:
            raise BackupError(
                f"{link.describe(later)}, so the latest state may not be the one you want: {_CHOOSE}"
                f"\n  {earlier.describe()}\n  {newest.describe()}"
            )
        if link is Link.UNPROVEN:
            warn(f"{link.describe(later)}; the data before that is in {earlier.name}")
    Point.last_of(newest)  # damage could hide the highest revision
    return Point.last_of(furthest(generations))


def _find(generations: list[Generation], target: Target, problems: list[str]) -> list[Point]:
    histories: dict[int, list[Generation]] = {}
    for generation in generations:
        manifest = generation.manifest
        revision, created_ms = manifest.position.revision, manifest.created_ms
        if revision > target.revision if target.revision is not None else created_ms > (target.time_ms or 0):
            problems.append(f"{generation.name}: starts at revision {revision}, {format_time(created_ms)}")
        else:
            histories.setdefault(manifest.history, []).append(generation)
    found = {number: points for number, ones in histories.items() if (points := _points(overlapping(ones), target))}
    if not found:
        searched = [one for ones in histories.values() for one in overlapping(ones)]
        for generation in searched:
            if isinstance(generation.end.problem, WrongKey):
                raise generation.end.problem
        problems += (generation.describe() for generation in searched)
        raise BackupError("\n  ".join(["the backup does not contain the requested state:", *sorted(problems)]))
    numbers = [points[0].generation.number for points in found.values()]
    between = [one for one in generations if min(numbers) <= one.number <= max(numbers)]
    if len(found) > 1 and any(link is not Link.CONTINUES for _, link, _ in links(between)):
        names = " and ".join(points[0].generation.name for points in found.values())
        raise BackupError(f"{names} contain that restore point, possibly with different data: {_CHOOSE}")
    points = sorted((one for ones in found.values() for one in ones), key=lambda one: -one.generation.number)
    revision = max(point.revision for point in points)
    return [point for point in points if point.revision == revision]


def _points(candidates: list[Generation], target: Target) -> list[Point]:
    """Find the target in generations of one history that start before it."""
    if target.revision is not None:
        return [Point(one, target.revision) for one in candidates if target.revision <= one.end.revision]
    time_ms = target.time_ms or 0
    if not any(one.last_ms >= time_ms for one in candidates):
        return []
    points: list[Point] = []
    for one in candidates:  # one that has only just started may have received less than its predecessor
        if not points or one.end.revision > max(point.revision for point in points):
            points.append(_at_time(one, time_ms))
    return points


def _at_time(generation: Generation, time_ms: int) -> Point:
    """Return the last point recorded by `time_ms`. Raises `BackupError` if the clock passed that time twice."""
    last = Point(generation, generation.manifest.position.revision, Place(0, 0))
    first = None
    try:
        with generation.keeping():
            for recorded_ms, point in _times(generation, time_ms):
                if recorded_ms <= time_ms:
                    last = point
                elif first is None:
                    first = last
    except BackupError:
        if first is None:
            raise
    if first is not None and first.revision != last.revision:
        raise BackupError(
            f"the backup host's clock went backward in {generation.name}, so {format_time(time_ms)} could mean "
            f"revision {first.revision} or {last.revision}: use --revision"
        )
    return first or last


def _times(generation: Generation, time_ms: int) -> Iterator[tuple[int, Point]]:
    """Yield points with their times. A segment that is entirely before or after `time_ms` counts as one point."""
    numbers = range(1, generation.segment_count + 1)
    skipped = {
        number: one
        for number, one in generation.summaries.items()
        if one.earliest_ms and not one.earliest_ms <= time_ms < one.latest_ms
    }
    segments = generation.segments(number for number in numbers if number not in skipped)
    revision = generation.manifest.position.revision
    for number in numbers:
        if number in skipped:
            revision = skipped[number].revision
            yield skipped[number].latest_ms, Point(generation, revision, Place(number, inf))
            continue
        for index, record in enumerate(next(segments)[1], 1):
            if isinstance(record, Changes):
                revision = record.revisions[-1].number if record.revisions else revision
                if record.observed_ms:
                    yield record.observed_ms, Point(generation, revision, Place(number, index))
