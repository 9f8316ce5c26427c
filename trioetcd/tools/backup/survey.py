"""Sorts the generations of a backup into the restorable and the damaged ones. These functions block."""

from collections.abc import Iterable
from typing import NamedTuple

from trioetcd.storage.changes import Changes
from trioetcd.tools.backup.archive import BackupError, Manifest, MissingFile, generation_name
from trioetcd.tools.backup.generation import Archive, Generation
from trioetcd.tools.standby.snapshots import Position


class Remains(Generation):
    """A generation that cannot be opened. It is never restored, but its other files show what it could hide.

    The numbers in its substitute manifest are 0, and so is its last revision if nothing shows it.
    """

    def __init__(self, archive: Archive, number: int, problem: BackupError) -> None:
        try:
            names = archive.names_in(number)
        except BackupError:  # `problem` reports the same failure
            names = []
        manifest = Manifest(
            format=2,
            source_id=0,
            history=0,
            created_ms=0,
            position=Position(0, 0, (0, False)),
            is_encrypted=any(name.endswith(".age") for name in names),
            has_summaries=True,
        )
        super().__init__(archive, number, names, manifest)
        self.problem = problem

    def describe(self) -> str:
        return f"{self.name}: {self.problem}"

    def may_have(self, revision: int) -> bool:
        is_before = self.end.problem is None and 0 < self.end.revision < revision
        return not is_before and self._first_revision() <= revision

    def _first_revision(self) -> int:
        ((_, records),) = self.segments([1])
        try:
            for record in records:
                if isinstance(record, Changes) and record.revisions:
                    return record.revisions[0].number - 1
        except BackupError:  # it could start anywhere
            return 0
        return self.summaries[1].revision if 1 in self.summaries else 0


class Survey(NamedTuple):
    """Both lists are ordered oldest first. Expired generations and unfinished uploads are in neither."""

    complete: list[Generation]
    damaged: list[Remains]

    @classmethod
    def of(cls, archive: Archive, opened: Iterable[tuple[int, Generation | BackupError]]) -> Survey:
        """Sort the results of `Archive.open_each`. A number that is skipped counts as a lost generation."""
        found = dict(opened)
        complete = [one for one in found.values() if isinstance(one, Generation) and one.is_complete]
        histories = {one.manifest.history for one in complete}
        problems = {}
        for number in range(min(found, default=1), max(found, default=0) + 1):
            one = found.get(number) or MissingFile(f"{archive.store.locate(generation_name(number))} is missing")
            if isinstance(one, BackupError):
                problems[number] = one
            elif not one.is_complete and number in histories:  # it had its snapshot when a successor started
                problems[number] = MissingFile(f"{one.locate(one.manifest.snapshot_name)} is missing")
        expired = max(archive.expiry_marks(), default=0) if problems else 0
        unexplained = (one for one in problems.items() if one[0] > expired or not isinstance(one[1], MissingFile))
        return cls(complete, [Remains(archive, *one) for one in unexplained])

    @property
    def trailing(self) -> list[Remains]:
        """The damaged generations that are newer than every complete one."""
        return [one for one in self.damaged if not self.complete or one.number > self.complete[-1].number]

    def between(self, first: int, last: int) -> Survey:
        return Survey(
            [one for one in self.complete if first <= one.number <= last],
            [one for one in self.damaged if first <= one.number <= last],
        )
