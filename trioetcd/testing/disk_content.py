"""The content of a simulated disk: durable bytes, changes that were not synced, and the effect of a crash on them."""

from enum import Enum
from pathlib import Path
from random import Random
from typing import Final, NamedTuple

SECTOR_BYTES: Final = 512


class CrashMode(Enum):
    """The treatment of unsynced changes in a crash."""

    DROP = "all changes are lost"
    KEEP = "all changes survive"
    TORN = "a prefix of the changes survives, possibly ending in a partial write"
    SUBSET = "sectors, names and sizes each survive independently"
    ZEROED = "like SUBSET, but files keep their new size, and lost data reads as zeros"


class Change(NamedTuple):
    """A write at an offset. It extends the file to `end` even if `data` is empty."""

    offset: int
    data: bytes

    @property
    def end(self) -> int:
        """The offset after the last byte written."""
        return self.offset + len(self.data)

    def apply(self, content: bytearray) -> None:
        """Apply the write, padding the file with zeros if needed."""
        content.extend(bytes(max(self.end - len(content), 0)))
        content[self.offset : self.end] = self.data

    def part(self, start: int, end: int) -> Change:
        """Return the part of the write within [start, end)."""
        start, end = max(start, self.offset), min(end, self.end)
        return Change(start, self.data[start - self.offset : end - self.offset])


class Inode:
    """A file's data. `live` is `durable` plus all later writes, including any that a failed sync lost."""

    def __init__(self) -> None:
        self.durable = bytearray()
        self.live = bytearray()
        self.changes: list[Change] = []

    def clone(self) -> Inode:
        """Return an independent copy."""
        clone = Inode()
        clone.durable, clone.live, clone.changes = self.durable.copy(), self.live.copy(), self.changes.copy()
        return clone

    def write(self, offset: int, data: bytes) -> None:
        """Write data that is visible immediately and durable after the next sync."""
        change = Change(offset, data)
        change.apply(self.live)
        self.changes.append(change)

    def sync(self) -> None:
        """Make all changes durable."""
        for change in self.changes:
            change.apply(self.durable)
        self.changes.clear()

    def overwrite(self, offset: int, data: bytes) -> None:
        """Overwrite both the live and the durable data."""
        for content in (self.live, self.durable):
            content[offset : offset + len(data)] = data

    def truncate(self, size: int) -> None:
        """Truncate both the live and the durable data."""
        for content in (self.live, self.durable):
            del content[size:]

    def crash(self, random: Random, mode: CrashMode) -> None:
        """Drop the changes that do not survive."""
        for change in self._surviving(random, mode):
            change.apply(self.durable)
        self.changes.clear()
        self.live = bytearray(self.durable)

    def _surviving(self, random: Random, mode: CrashMode) -> list[Change]:
        match mode:
            case CrashMode.DROP:
                return []
            case CrashMode.KEEP:
                return self.changes
            case CrashMode.TORN:
                return self._torn(random)
            case CrashMode.SUBSET:
                return self._sectors(random)
            case CrashMode.ZEROED:
                return [*self._sectors(random), Change(max((c.end for c in self.changes), default=0), b"")]

    def _torn(self, random: Random) -> list[Change]:
        count = random.randint(0, len(self.changes))
        kept = self.changes[:count]
        if count < len(self.changes):
            torn = self.changes[count]
            kept.append(torn.part(torn.offset, torn.offset + random.randint(0, len(torn.data))))
        return kept

    def _sectors(self, random: Random) -> list[Change]:
        """Keep a random prefix of the writes to each sector, independently of other sectors."""
        touched: dict[int, list[Change]] = {}
        kept = [change for change in self.changes if not change.data and random.getrandbits(1)]
        for change in self.changes:
            first = change.offset - change.offset % SECTOR_BYTES
            for start in range(first, change.end, SECTOR_BYTES):
                touched.setdefault(start, []).append(change.part(start, start + SECTOR_BYTES))
        for parts in touched.values():
            kept += parts[: random.randint(0, len(parts))]
        return kept


class NameChange(NamedTuple):
    """A file creation (`new`), deletion (`old`) or rename (both) within one directory."""

    inode: Inode
    old: Path | None
    new: Path | None

    @property
    def directory(self) -> Path | None:
        """The directory that must be synced to make this change durable."""
        path = self.new or self.old
        return None if path is None else path.parent

    def apply(self, names: dict[Path, Inode]) -> None:
        """Apply the change. A rename replaces an existing target."""
        if self.old is not None and names.get(self.old) is self.inode:
            del names[self.old]
        if self.new is not None:
            names[self.new] = self.inode


def surviving_names(changes: list[NameChange], random: Random, mode: CrashMode) -> list[NameChange]:
    """Return the directory changes that survive a crash, in order."""
    match mode:
        case CrashMode.DROP:
            return []
        case CrashMode.KEEP:
            return changes
        case CrashMode.TORN:
            return changes[: random.randint(0, len(changes))]
        case CrashMode.SUBSET | CrashMode.ZEROED:
            return [change for change in changes if random.getrandbits(1)]
