"""Checks the files of a continuous backup. These functions block."""

from collections.abc import Callable
from contextlib import nullcontext
from dataclasses import dataclass

from trioetcd.tools.backup.archive import BackupError, MissingFile, SourceHash, generation_name
from trioetcd.tools.backup.continuity import breaks
from trioetcd.tools.backup.generation import Archive, Generation, Place
from trioetcd.tools.backup.selection import Point
from trioetcd.tools.backup.survey import Survey


@dataclass
class Coverage:
    """What a generation's intact records can restore."""

    last: Point
    synced_ms: int = 0
    last_hash: Place | None = None
    hash_revision: int = 0
    largest_deletion: tuple[int, int] = (0, 0)
    """The number of keys, and the revision."""
    damage: BackupError | None = None


def inspect(generation: Generation) -> Coverage:
    """Read a generation's segments, and check their checksums and the sequence of their revisions."""
    coverage = Coverage(Point(generation, generation.manifest.position.revision, Place(0, 0)))
    try:
        for place, record in generation.records():
            if isinstance(record, SourceHash):
                coverage.last = coverage.last._replace(place=place)
                coverage.last_hash, coverage.hash_revision = place, record.revision
                continue
            coverage.last = Point(generation, coverage.last.revision + len(record.revisions), place)
            coverage.synced_ms = record.synced_ms or coverage.synced_ms
            for revision in record.revisions:
                coverage.largest_deletion = max(coverage.largest_deletion, (revision.deletions, revision.number))
    except BackupError as error:
        coverage.damage = error
    return coverage


class Verification:
    """Checks each generation, and passes a description of it to `echo`.

    With `trusts_locked`, the files of an encrypted generation only have to exist if there is no private key. With
    `keeps_newest`, the downloads of the newest generation are kept for a restore.
    """

    def __init__(
        self, archive: Archive, echo: Callable[[str], None], *, trusts_locked: bool = False, keeps_newest: bool = False
    ) -> None:
        self.intact: dict[Generation, Coverage | None] = {}
        """Oldest first. A generation that was not decrypted has no coverage."""
        self.problems: list[str] = []
        self._archive = archive
        self._echo = echo
        self._trusts_locked = trusts_locked
        self._keeps_newest = keeps_newest

    def run(self, only: int | None = None) -> Verification:
        for number in self._archive.kept_numbers() if only is None else ():
            self._check_each([number])
            self.intact.clear()  # no other restore considers it
        self._check_each(self._archive.numbers(only))
        if not self.intact and not self.problems:
            what = "no backup" if only is None else f"no complete generation {only}"
            self.problems.append(f"{self._archive.store.locate()} contains {what}")
        return self

    def _check_each(self, numbers: list[int]) -> None:
        archive = self._archive
        opened = dict(archive.open_each(numbers))
        survey = Survey.of(archive, opened.items())
        complete, gaps = survey.complete, {one.later.number: one.describe() for one in breaks(survey)}
        for number in range(numbers[0], numbers[-1] + 1) if numbers else ():
            name = generation_name(number)
            found = opened.get(number) or MissingFile(f"{archive.store.locate(name)} is missing")
            if number in gaps:
                self._echo(f"gap: the backup restarted from a new snapshot; {gaps[number]}")
            if archive.is_half_deleted(number, found):
                self._echo(f"{name}: expired")
            elif isinstance(found, BackupError):
                self._report(number, found, f"{name}: {found}")
            elif not found.is_complete:
                self._echo(f"{name}: not restorable, because the upload of its snapshot has not finished")
            else:
                with found.keeping() if self._keeps_newest and found is complete[-1] else nullcontext():
                    self._check(found)

    def _check(self, generation: Generation) -> None:
        try:
            if generation.is_locked and self._trusts_locked:
                generation.check_names()
                self._echo(f"{generation.describe()}; not decrypted")
                self.intact[generation] = None
                return
            generation.check_key()
            generation.check_snapshot()
        except BackupError as error:
            self._report(generation.number, error, f"{generation.name}: {error}")
            return
        coverage = inspect(generation)
        line = generation.describe_until(coverage.last.revision, coverage.synced_ms)
        keys, revision = coverage.largest_deletion
        deletion = f"\n  largest deletion: {keys} keys at revision {revision}" if keys > 1 else ""
        if coverage.damage is None:
            self._echo(line + deletion)
            self.intact[generation] = coverage
        else:
            self._report(generation.number, coverage.damage, f"{line}; {coverage.damage}{deletion}")
        try:
            generation.check_evidence()
        except BackupError as error:
            self._report(generation.number, error, f"{generation.name}: {error}")

    def _report(self, number: int, damage: BackupError, line: str) -> None:
        if self._archive.has_expired(number, damage):
            self._echo(f"{generation_name(number)}: expired")
        else:
            self._echo(line)
            self.problems.append(str(damage))
