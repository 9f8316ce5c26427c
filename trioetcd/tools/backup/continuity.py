"""Decides whether the source kept its history while the backup was not following it. These functions block.

A backup that starts from a new snapshot compares the identity of the source's history (`storage/identity/history.py`)
with the one in the previous generation, and writes the result to the manifest. That needs no private key. Two backups
that start together on an empty destination see no previous generation, so the reader compares their identities.

etcd and backups from before 0.5.0 have no identity, so the data is the evidence. The backup stores a *witness*: the
newest change in the new snapshot that the previous generation should have too. An encrypted backup cannot read that
generation, and a public checksum would confirm guesses about values, so the comparison is left to the reader.

A lower revision alone proves nothing here, because two backups may have run at once during a redeployment. Each of them
compares the source only with its own previous generation, so the reader also compares the one that got furthest.
The writer cannot know what the other backup records afterwards, so the reader compares their last identities too.

Damage can remove the evidence, or a generation that held another source's data. Unless the remaining identities prove
that nothing was lost across such a break, the operator must choose.
"""

from collections.abc import Iterator, Sequence
from enum import Enum
from typing import NamedTuple

import msgspec

from trioetcd.api import messages as m
from trioetcd.api.proto_codec import decode
from trioetcd.storage.changes import Changes, Delete, Revision, revision_of
from trioetcd.storage.etcd_files.bolt_reader import BoltReader
from trioetcd.storage.etcd_files.source import open_source
from trioetcd.storage.etcd_files.state import REVISION_BYTES, main_revision
from trioetcd.storage.identity.history import Relation, compare
from trioetcd.tools.backup.archive import BackupError, WrongKey
from trioetcd.tools.backup.generation import Generation
from trioetcd.tools.backup.survey import Remains, Survey


class Link(Enum):
    """How a generation relates to the one before a break. The values describe it."""

    CONTINUES = "the source kept its history until {}"
    UNPROVEN = "the backup cannot confirm that the source kept all of its history until {}"
    UNRELATED = "the backup cannot tell whether {} has the same source, because none of the earlier data remained"
    REPLACED = "the source was wiped, restored or replaced before {}"
    PARTED = "the source was restored, and two backups recorded different data from {} on"
    HIDDEN = "damage could hide that the source was wiped or restored before {}"

    @property
    def needs_choice(self) -> bool:
        return self in (Link.UNRELATED, Link.REPLACED, Link.PARTED, Link.HIDDEN)


class Break(NamedTuple):
    """The generations before and after a start from a new snapshot, and the damage that hides their link."""

    earlier: Generation
    link: Link
    later: Generation
    problem: BackupError | None = None

    def describe(self) -> str:
        return self.link.value.format(self.later.name) + ("" if self.problem is None else f" ({self.problem})")


class _NoEvidence(Exception):
    """An intact generation does not have the revision to compare."""


def furthest(generations: Sequence[Generation]) -> Generation:
    """Return the generation with the highest revision, given generations of one source, oldest first.

    It is not the newest if that has not caught up, could not continue, or belongs to a second process that has stopped.
    """
    return max(overlapping(generations), key=lambda one: one.end.revision)


def overlapping(generations: Sequence[Generation]) -> list[Generation]:
    """Return the newest generation and those that may have outlasted it. Without summaries, only a neighbor can."""
    return [one for age, one in enumerate(reversed(generations)) if age < 2 or one.manifest.has_summaries]


def last_history(generations: Sequence[Generation]) -> list[Generation]:
    return [one for one in generations if one.manifest.history == generations[-1].manifest.history]


def breaks(survey: Survey) -> Iterator[Break]:
    """Yield the breaks, oldest first."""
    generations, seen = survey.complete, set()
    first = 0  # the index of the current source's first generation
    for index, later in enumerate(generations):
        history = later.manifest.history
        if history in seen:
            continue
        seen.add(history)
        # A history has the number of its first generation, so damage between that and `later` hides no break.
        hidden = survey.between(generations[index - 1].number if index else 0, history).damaged
        before: list[Generation] = [one for one in hidden if one.number < history]
        if index:
            named = [one for one in generations if one.number == later.manifest.previous]
            before.insert(0, furthest(named or last_history(generations[:index])))
        if not before:
            continue
        found = _break_across(hidden, before, later) if hidden else _break_between(before[0], later)
        if index and not found.link.needs_choice:
            found = _include_further(found, furthest(generations[first:index]))
        if not found.link.needs_choice:
            found = _include_concurrent(found, generations[first:])
        if found.link.needs_choice:
            first = index
        yield found


def is_one_source(survey: Survey, first: int, last: int) -> bool:
    """Return whether the source provably kept its history between two generations, of which one may be damaged."""
    last = next((one.number for one in survey.complete if one.number >= last), last)
    span = survey.between(first, last)
    return all(one.link is Link.CONTINUES for one in breaks(span)) and all(
        _ends_within(span.complete[-1], one) for one in span.trailing
    )


def _break_across(hidden: list[Remains], before: list[Generation], later: Generation) -> Break:
    manifest = later.manifest
    if manifest.is_replacement:
        return Break(before[0], Link.REPLACED, later)
    continued = manifest.previous if manifest.is_continuation else 0
    if all(one.number == continued or _ends_within(one, later) for one in before):
        return Break(before[0], Link.CONTINUES, later)
    return Break(before[0], Link.HIDDEN, later, hidden[-1].problem)


def _break_between(earlier: Generation, later: Generation) -> Break:
    manifest = later.manifest
    # Retention may have deleted the generation that the writer compared, and left that of another backup.
    if manifest.is_continuation and (earlier.number == manifest.previous or _are_in_line(earlier, later)):
        return Break(earlier, Link.CONTINUES, later)
    return Break(earlier, Link.REPLACED, later) if manifest.is_replacement else _compare(earlier, later)


def _include_further(found: Break, other: Generation) -> Break:
    """Check a generation that the writer did not compare, if it has revisions beyond the one that it did compare."""
    later = found.later
    if other.end.revision <= found.earlier.end.revision or _are_in_line(other, later):
        return found
    second = _compare(other, later)
    return found if second.link is Link.CONTINUES else second


def _include_concurrent(found: Break, generations: Sequence[Generation]) -> Break:
    """Check the backups that kept recording after the break. One that missed a restore of the source sees no gap."""
    later = found.later
    newest = {one.manifest.history: one for one in reversed(overlapping(generations))}
    own = newest.get(later.manifest.history, later)
    for history, other in newest.items():
        is_concurrent = history < later.manifest.history and other.end.latest_ms >= later.manifest.created_ms
        if is_concurrent and (_contradicts(other, own) or _contradicts(own, other)):
            return Break(other, Link.PARTED, later)
    return found


def _contradicts(one: Generation, other: Generation) -> bool:
    """Return whether the identity in `one` proves that the source abandoned revisions that `other` has."""
    outdated = msgspec.structs.replace(one.read_history(), origin=0)  # the source has continued since
    damage: list[BackupError] = []
    history = other.read_history(damage.append)
    # An earlier identity lacks the markers of the restores that the backup went on to follow.
    revision = min(other.end.revision, history.revision) if damage else other.end.revision
    return compare(history, revision, outdated) is Relation.DIVERGED


def _are_in_line(one: Generation, other: Generation) -> bool:
    return _ends_within(one, other) or _ends_within(other, one)


def _compare(earlier: Generation, later: Generation) -> Break:
    manifest = later.manifest
    if manifest.source_id != earlier.manifest.source_id:
        return Break(earlier, Link.REPLACED, later)
    try:
        with earlier.keeping(), later.keeping():
            link = _compare_data(earlier, later)
    except _NoEvidence, WrongKey:  # a lost key must not prevent a restore from another generation
        return Break(earlier, Link.UNPROVEN, later)
    except BackupError as error:
        if _ends_within(earlier, later):
            return Break(earlier, Link.CONTINUES, later)
        if earlier.archive.has_expired(earlier.number, error):
            return Break(earlier, Link.UNPROVEN, later)
        return Break(earlier, Link.HIDDEN, later, error)
    is_unseen = link is Link.UNPROVEN and not manifest.previous
    if is_unseen and _are_in_line(earlier, later):
        link = Link.CONTINUES
    return Break(earlier, link, later)


def _ends_within(one: Generation, other: Generation) -> bool:
    """Return whether the history of `other` has the term in which `one` ended, and did not leave it any sooner."""
    last = {branch.id for branch in one.read_history().branches if branch.end is None}
    ends = [branch.end for branch in other.read_history().branches if branch.id in last]
    return one.end.problem is None and any(end is None or end >= one.end.revision for end in ends)


def _compare_data(earlier: Generation, later: Generation) -> Link:
    if later.manifest.position.revision < earlier.end.revision:
        return _compare_overlap(earlier, later)
    return _compare_witness(earlier, later) if later.manifest.previous == earlier.number else Link.UNPROVEN


def _compare_overlap(earlier: Generation, later: Generation) -> Link:
    if later.end.revision < earlier.end.revision and later.end.synced_ms > earlier.end.latest_ms:
        return Link.REPLACED  # the source went back
    number = min(earlier.end.revision, later.end.revision)
    if number == later.manifest.position.revision or not (known := _revision(earlier, number)).ops:
        return Link.UNPROVEN
    return Link.CONTINUES if _includes(_revision(later, number), known) else Link.REPLACED


def _compare_witness(earlier: Generation, later: Generation) -> Link:
    if earlier.end.revision == 1 and earlier.end.problem is None:  # the source had never been written to
        return Link.CONTINUES
    if (witness := later.read_witness()) is None:
        # Without summaries, the writer knew only the first revision of an encrypted generation.
        is_searched = earlier.manifest.has_summaries or not earlier.manifest.is_encrypted
        return Link.UNRELATED if is_searched else Link.UNPROVEN
    if not _includes(_revision(earlier, witness.number), witness):
        return Link.REPLACED
    is_last = witness.number == earlier.end.revision and earlier.end.problem is None
    return Link.CONTINUES if is_last else Link.UNPROVEN


def _includes(whole: Revision, part: Revision) -> bool:
    return _changes(part) <= _changes(whole)


def _changes(revision: Revision) -> set[object]:
    deleted = (key for op in revision.ops if isinstance(op, Delete) for key in op.keys)
    return {*deleted, *(msgspec.structs.astuple(op) for op in revision.ops if not isinstance(op, Delete))}


def _revision(generation: Generation, number: int) -> Revision:
    """Return a revision, or as much of it as compactions have left in the snapshot."""
    if number <= generation.manifest.position.revision:
        with generation.snapshot() as path, open_source(path) as source:
            pairs = (record for key, record in source.database.items(b"key") if main_revision(key) == number)
            return revision_of(number, (decode(m.KeyValue, record) for record in pairs))
    first = max((one for one, summary in generation.summaries.items() if summary.revision < number), default=0) + 1
    last = generation.last_segment_for(number)
    for _, records in generation.segments(range(last, first - 1, -1)):
        for record in records:
            for revision in record.revisions if isinstance(record, Changes) else ():
                if revision.number == number:
                    return revision
    raise _NoEvidence


def find_witness(snapshot: BoltReader, revision: int) -> Revision | None:
    """Return the newest change up to `revision` that is still in a snapshot.

    A compacted deletion does not count, because the member that wrote an earlier snapshot may have removed it sooner.
    """
    compactions = (main_revision(raw) for name, raw in snapshot.items(b"meta") if name.endswith(b"CompactRev"))
    compacted, found = max(compactions, default=0), None
    for key, record in snapshot.items(b"key"):
        if main_revision(key) > revision:
            break
        if len(key) == REVISION_BYTES or main_revision(key) > compacted:
            found = key, record
    if found is None or not (kv := decode(m.KeyValue, found[1])).key:  # an empty key marks skipped revisions
        return None
    return revision_of(main_revision(found[0]), [kv])
