"""Deletes the generations that no point in the retention period needs. These functions block.

Subtracting a generation's date from the current time would let one wrong clock expire the whole backup. Its age is
instead the sum of the steps from each date to the next, and a step counts only as far as the schedule explains it. A
pause looks the same as a jump of the clock, so it delays expiry too.

A wipe may go unnoticed for longer than the retention period, so the last generation before the latest replacement of
the source stays. Its mark hides it from restores that do not name it, which would otherwise be ambiguous forever.
Until that generation is known and marked, the evidence of the replacement stays too.
"""

from contextlib import suppress
from typing import Final, NamedTuple

from trioetcd.log import Logger
from trioetcd.tools.backup.archive import BackupError, Unreadable, generation_name
from trioetcd.tools.backup.continuity import Break, Link, breaks
from trioetcd.tools.backup.generation import Archive, Generation
from trioetcd.tools.backup.recording import Schedule
from trioetcd.tools.backup.stores import Store
from trioetcd.tools.backup.survey import Survey

_COPY_MS: Final = 3_600_000
"""How early a deletion is announced. A copy of the backup that takes longer may appear to have lost files."""
_LATE_MS: Final = 3_600_000
"""A snapshot that is later than this follows a pause, or a jump of the clock."""


class Now(NamedTuple):
    wall_ms: int
    newest_age_ms: float
    """A lower bound from the monotonic clock. It lets generations expire while a full disk prevents new ones."""


def delete_expired(store: Store, *, schedule: Schedule, now: Now, running: int | None, log: Logger) -> None:
    """Delete the generations before the newest intact one that is as old as the retention period and took over.

    Raises `PermissionError` at the end if the store protects some of them, and `OSError` if some stay because the
    generation to keep could not be read or marked.
    """
    archive = Archive(store)
    numbers, marks = archive.numbers(), archive.expiry_marks()
    candidates = [one for one in numbers if running is None or one <= running]
    ages_ms = _ages_ms(archive.dates_ms(candidates), now, interval_ms=1000 * schedule.snapshot_seconds)
    retention_ms = 1000 * schedule.retention_seconds
    old: list[Generation] = []
    opened: dict[int, Generation | BackupError] = {}
    for number, found in archive.open_each(candidates):
        opened[number] = found
        if isinstance(found, BackupError):
            if not archive.has_expired(number, found):
                log.error("a generation is damaged", error=str(found))
        elif number not in ages_ms or ages_ms[number] < retention_ms - _COPY_MS:
            break
        elif found.is_complete and (not old or number == running or not _is_outlasted(found, old[-1])):
            old.append(found)
    old = [generation for generation in old if generation.number > numbers[0]]
    if old and old[-1].number - 1 not in marks:
        try:
            store.create(f"expiring-{old[-1].number - 1:06}", b"")
        except OSError as error:  # a full destination can make room only by deleting
            log.warning("failed to announce that generations expire; deleting them when due", error=str(error))
    for generation in reversed(old):
        if ages_ms[generation.number] < retention_ms or _problem_of(generation, log) is not None:
            continue
        survey = Survey.of(archive, (one for one in opened.items() if one[0] <= generation.number))
        _delete_unless_kept(archive, survey, [one for one in archive.stored_numbers() if one < generation.number], log)
        for mark in marks:
            if mark < numbers[0]:
                store.delete(f"expiring-{mark:06}")
        return


def _problem_of(generation: Generation, log: Logger) -> BackupError | None:
    try:
        generation.check_snapshot()
    except BackupError as error:
        log.error("a generation is damaged", error=str(error))
        return error
    return None


def _delete_unless_kept(archive: Archive, survey: Survey, expired: list[int], log: Logger) -> None:
    store, former = archive.store, archive.kept_number()
    try:
        kept = _last_before_replacement(archive, survey, log)
    except Unreadable as error:
        _delete(store, _between_ends(survey, first=survey.complete[-1].manifest.history), log)
        raise OSError(f"cannot tell yet which generation to keep, in case the source was replaced: {error}") from error
    if kept is None:
        _delete(store, [one for one in expired if one != former], log)
        return
    mark = f"kept-{kept.number:06}"
    try:
        store.create(mark, b"")
    except OSError:  # a full destination can make room only by deleting
        _delete(store, [*(one for one in expired if one < kept.number), *_between_ends(survey, first=kept.number)], log)
        store.create(mark, b"")
        expired = [one for one in archive.stored_numbers() if one <= expired[-1]]
    log.warning("keeping the last generation from before the source was replaced", path=store.locate(kept.name))
    if former:
        with suppress(PermissionError):  # only the highest mark counts
            store.delete(f"kept-{former:06}")
    _delete(store, [one for one in expired if one != kept.number], log)


def _last_before_replacement(archive: Archive, survey: Survey, log: Logger) -> Generation | None:
    """Return the last intact generation before the latest replacement in `survey`, if any.

    Raises `Unreadable` if the result depends on a file that may be intact. Either guess could delete the only copy.
    """
    try:
        doubts = [one for one in breaks(survey) if one.link.needs_choice]
    except Unreadable:
        raise
    except BackupError as error:
        log.error("a generation is damaged", error=str(error))
        return None
    replacements = [one for one in doubts if one.link is not Link.HIDDEN]
    # Damage may hide a replacement, but must not displace a known one.
    if not replacements and not archive.is_kept(archive.kept_number()):
        replacements = doubts
    kept = _last_intact_before(replacements[-1], survey, log) if replacements else None
    after = 0 if kept is None else kept.number
    for doubt in (one for one in doubts if one.later.number > after):
        for problem in (doubt.problem, *(one.problem for one in survey.between(after, doubt.later.number).damaged)):
            if isinstance(problem, Unreadable):
                raise problem
    return kept


def _last_intact_before(replacement: Break, survey: Survey, log: Logger) -> Generation | None:
    earlier = [one for one in reversed(survey.complete) if one.number < replacement.later.number]
    earlier.sort(key=lambda one: one is not replacement.earlier)  # of two backups, that one got furthest
    for generation in earlier:
        if (problem := _problem_of(generation, log)) is None:
            return generation
        if isinstance(problem, Unreadable):
            raise problem
    return None


def _between_ends(survey: Survey, *, first: int) -> list[int]:
    """List the generations after `first` that neither start nor end a history, and so are no evidence of a break."""
    later = [one for one in survey.complete if one.number >= first]
    return [
        one.number
        for before, one, after in zip(later, later[1:], later[2:], strict=False)
        if before.manifest.history == one.manifest.history == after.manifest.history
    ]


def _ages_ms(dates_ms: dict[int, int], now: Now, *, interval_ms: float) -> dict[int, float]:
    """Return the age of each generation.

    The newest gap does not count, so a single jump expires nothing early. Earlier gaps count as one interval each, or
    a backup that runs only now and then would keep everything.
    """
    ages_ms: dict[int, float] = {}
    age_ms, later_ms, has_skipped = 0.0, now.wall_ms, False
    for number, date_ms in reversed(dates_ms.items()):
        step_ms, later_ms = later_ms - date_ms, date_ms
        if step_ms > interval_ms + _LATE_MS and not has_skipped:
            step_ms, has_skipped = 0, True
        witnessed_ms = min(now.newest_age_ms, now.wall_ms - date_ms)  # a second process may have newer generations
        ages_ms[number] = age_ms = max(age_ms + min(max(step_ms, 0), interval_ms), witnessed_ms)
    return ages_ms


def _is_outlasted(later: Generation, earlier: Generation) -> bool:
    """Return whether `later` failed to take over, or belongs to a second process that stopped first."""
    if not (later.manifest.has_summaries and earlier.manifest.has_summaries) or later.manifest.is_replacement:
        return False
    return later.end.revision < earlier.end.revision and later.last_ms < earlier.last_ms


def _delete(store: Store, numbers: list[int], log: Logger) -> None:
    """A legal hold on one generation must not keep the others."""
    refusals = []
    for name in map(generation_name, numbers):
        try:
            store.delete_folder(name)
        except PermissionError as error:
            refusals.append(error)
        else:
            log.info("deleted an expired generation", path=store.locate(name))
    if refusals:
        raise refusals[0]
