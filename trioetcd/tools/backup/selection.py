"""Finds a restore point in a continuous backup. These functions block.

The summaries show which generation has the point, so few segments are read, and those are kept for the restore.
"""

from collections.abc import Callable, Iterator
from math import inf
from typing import Final, NamedTuple

from trioetcd.storage.changes import Changes
from trioetcd.tools.backup.archive import BackupError, WrongKey, format_time, generation_name
from trioetcd.tools.backup.continuity import Link, breaks, furthest, is_one_source, overlapping
from trioetcd.tools.backup.generation import Archive, Generation, Place
from trioetcd.tools.backup.survey import Survey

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


def choose(
    archive: Archive, target: Target, *, number: int | None = None, warn: Callable[[str], None] = lambda _: None
) -> list[Point]:
    """Find the target in any generation, or in the one with `number`. Raises `BackupError` unless it is unambiguous.

    Any points after the first have the same revision, and can be restored instead if the first is damaged.
    """
    return _choose_from(_survey(archive, number), target, warn)


def with_chosen[T](
    archive: Archive, target: Target, work: Callable[[Point], T], *, number: int | None, warn: Callable[[str], None]
) -> T:
    """Call `work` with each point that `choose` finds, until it does not raise `BackupError`."""
    try:
        return _try_points(_survey(archive, number), target, work, warn)
    except BackupError as error:
        last_expired = max(archive.expiry_marks(), default=0)
        opened = archive.open_each([one for one in archive.numbers(number) if one <= last_expired])
        expired = [generation_name(one) for one, found in opened if archive.is_half_deleted(one, found)]
        notes = [f"{name} has expired, and retention has deleted some of its files" for name in expired]
        notes += [describe_kept(one) for one in archive.kept_numbers() if number is None]
        if notes:
            raise type(error)("\n".join([str(error), *notes])) from error
        raise


def describe_kept(number: int) -> str:
    return (
        f"{generation_name(number)} is kept from before the source was replaced: restore it with --generation {number}"
    )


def _try_points[T](survey: Survey, target: Target, work: Callable[[Point], T], warn: Callable[[str], None]) -> T:
    point, *spares = _choose_from(survey, target, warn)
    while True:
        try:
            return work(point)
        except BackupError as error:
            if not spares:
                if target == Target():
                    raise _unrestorable(survey, point.generation, error) from error
                raise
            point, *spares = spares
            warn(f"{error}; trying {point.generation.name}")


def _survey(archive: Archive, number: int | None) -> Survey:
    survey = Survey.of(archive, archive.open_each(archive.numbers(number)))
    if not survey.complete:
        what = "no backup" if number is None else f"no complete generation {number}"
        raise survey.damaged[-1].problem if survey.damaged else BackupError(f"{archive.store.locate()} contains {what}")
    return survey


def _choose_from(survey: Survey, target: Target, warn: Callable[[str], None]) -> list[Point]:
    return [latest(survey, warn)] if target == Target() else _find(survey, target)


def latest(survey: Survey, warn: Callable[[str], None]) -> Point:
    """Return the last point of a backup that has a complete generation."""
    newest = survey.complete[-1]
    if survey.trailing:
        raise _unrestorable(survey, survey.trailing[-1], survey.trailing[-1].problem)
    newest.check_key()
    for one in breaks(survey):
        if one.link.needs_choice:
            other = one.later if one.earlier is newest else newest
            raise BackupError(
                f"{one.describe()}, so the latest state may not be the one you want: {_CHOOSE}"
                f"\n  {one.earlier.describe()}\n  {other.describe()}"
            )
        if one.link is Link.UNPROVEN:
            warn(f"{one.describe()}; the data before that is in {one.earlier.name}")
    last = furthest(survey.complete)
    for generation in (newest, last):
        if generation.end.problem is not None:
            raise _unrestorable(survey, generation, generation.end.problem)
    _check_not_outlasted(survey, last)
    return Point(last, last.end.revision, Place(last.segment_count, inf))


def _check_not_outlasted(survey: Survey, last: Generation) -> None:
    """Until the newest generation has caught up, its predecessor may have more than the readable files show."""
    newest = survey.complete[-1]
    predecessor = 0 if newest.end.synced_ms else newest.number - 1
    for one in survey.between(predecessor, predecessor).complete:
        if one.end.problem is not None and not isinstance(one.end.problem, WrongKey):
            raise _unrestorable(survey, one, one.end.problem)
    for remains in survey.damaged:
        if remains.end.revision > last.end.revision or (remains.number == predecessor and not remains.end.revision):
            raise _unrestorable(survey, remains, remains.problem)


def _unrestorable(survey: Survey, generation: Generation, problem: BackupError) -> BackupError:
    """Return the error for damage in the generation that has, or could have, the latest state."""
    others = [one.describe() for one in survey.complete if one is not generation]
    if not others or isinstance(problem, WrongKey):
        return problem
    advice = f"{generation.name} may have the latest state. To restore another generation, {_CHOOSE}"
    return BackupError("\n  ".join([f"{problem}\n{advice}", *others[-3:]]))


def _find(survey: Survey, target: Target) -> list[Point]:
    generations, problems = survey.complete, [str(one.problem) for one in survey.damaged]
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
    if len(found) > 1 and not is_one_source(survey, min(numbers), max(numbers)):
        names = " and ".join(points[0].generation.name for points in found.values())
        raise BackupError(f"{names} contain that restore point, possibly with different data: {_CHOOSE}")
    points = sorted((one for ones in found.values() for one in ones), key=lambda one: -one.generation.number)
    revision = max(point.revision for point in points)
    if target.revision is not None:
        _check_not_hidden(survey, points[0])
    return [point for point in points if point.revision == revision]


def _check_not_hidden(survey: Survey, point: Point) -> None:
    """A replaced source reuses revision numbers, so a damaged generation may have the one that was meant."""
    found, revision = point.generation, point.revision
    doubts = {one.number: one.problem for one in survey.damaged if one.may_have(revision)}
    for one in survey.complete:
        is_candidate = one.manifest.history != found.manifest.history and one.manifest.position.revision <= revision
        if is_candidate and one.end.problem is not None and not isinstance(one.end.problem, WrongKey):
            doubts[one.number] = one.end.problem
    for number, problem in doubts.items():
        if not is_one_source(survey, min(number, found.number), max(number, found.number)):
            raise BackupError(
                f"{problem}\nThat generation could have revision {revision} too, with different data: {_CHOOSE}"
                f"\n  {found.describe()}"
            )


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
