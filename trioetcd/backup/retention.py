"""Deletes the generations that no point in the retention period needs. These functions block."""

from __future__ import annotations

from typing import Final

from trioetcd.backup.archive import BackupError, generation_name
from trioetcd.backup.generation import Archive, Generation
from trioetcd.backup.stores import Store
from trioetcd.log import Logger

_COPY_MS: Final = 3_600_000
"""How early a deletion is announced. A copy of the backup that takes longer may appear to have lost files."""


def delete_expired(store: Store, *, oldest_ms: float, now_ms: int, running: int | None, log: Logger) -> None:
    """Delete the generations before the newest intact one that was created before `oldest_ms` and took over.

    Raises `PermissionError` at the end if the store protects some of them.
    """
    archive = Archive(store)
    numbers, marks = archive.numbers(), archive.expiry_marks()
    old: list[Generation] = []
    for number, found in archive.open_each([one for one in numbers if running is None or one <= running]):
        if isinstance(found, BackupError):
            if not archive.has_expired(number, found):
                log.error("a generation is damaged", error=str(found))
        elif found.manifest.created_ms > now_ms + _COPY_MS:
            continue  # its date is wrong, so it expires with the generations around it
        elif found.manifest.created_ms > oldest_ms + _COPY_MS:
            break
        elif found.is_complete and (not old or number == running or not _is_outlasted(found, old[-1])):
            old.append(found)
    old = [generation for generation in old if generation.number > numbers[0]]
    if old and old[-1].number - 1 not in marks:
        store.create(f"expiring-{old[-1].number - 1:06}", b"")
    for generation in reversed(old):
        if generation.manifest.created_ms > oldest_ms:
            continue
        try:
            generation.check_snapshot()
        except BackupError as error:
            log.error("a generation is damaged", error=str(error))
            continue
        _delete(store, numbers[: numbers.index(generation.number)], log)
        for mark in marks:
            if mark < numbers[0]:
                store.delete(f"expiring-{mark:06}")
        return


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
