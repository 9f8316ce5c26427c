"""A real directory that can lose power at any earlier moment, rebuilt from the journal of `syncs.c`.

After a power loss:

- A file has what was synced and any part of the rest, possibly with a hole. Files are only appended to.
- A directory has the entries that were synced, and any of the later changes. Those are kept in order only if they
  include a rename, or if a manifest keeps an unsynced edit, because LevelDB relies on that.
"""

import ctypes
import re
import shutil
from collections import defaultdict
from functools import cache
from pathlib import Path
from random import Random

Listing = dict[str, int]  # inodes by name
_DIRECTORY = -1
_SECTOR_BYTES = 512
_NUMBERS = re.compile(r"[0-9a-f]{16}|\d+")
_RECEIVED = re.compile(r"db\.snap-[0-9a-f]{16}")


class Disk:
    """The directory `root`, under `folder`. It starts empty."""

    def __init__(self, folder: Path) -> None:
        self.root, self._vault, self._journal = folder / "root", folder / "vault", folder / "journal"
        self._library = ctypes.CDLL(None)
        self._events, self.syncs_to_fail, self.writes_to_fail, self.stall_ms = (
            ctypes.c_long.in_dll(self._library, name)
            for name in ("events", "syncs_to_fail", "writes_to_fail", "stall_ms")
        )
        self.root.mkdir()
        self.sync_all()

    @property
    def moment(self) -> int:
        """The present. A power loss at this moment or later keeps everything that has been synced so far."""
        return self._events.value

    def close(self) -> None:
        self._library.stop()

    def sync_all(self) -> None:
        """Make everything durable, and start counting moments from zero."""
        self.close()
        shutil.rmtree(self._vault, ignore_errors=True)
        self._vault.mkdir()
        _parse.cache_clear()
        self._library.start(bytes(self.root), bytes(self._vault), bytes(self._journal))
        self.observe()

    def observe(self) -> int:
        """Record the present as a moment at which power can be lost, and return it."""
        moment = self.moment
        self._library.record(ctypes.c_ulong(0))
        return moment

    def kinds_of_moments(self, first: int) -> dict[object, list[int]]:
        """Group the moments from `first` by the names that exist and the one being synced. This stops the recording.

        Numbers in names are ignored, and so is what happens within directories that recovery only deletes.
        """
        self.close()
        kinds = defaultdict(list)
        for moment, event in enumerate(self._journal.read_text().splitlines()[first:], first):
            synced, found = _parse(event)
            member = found.get(found.get(self.root.stat().st_ino, {}).get("member"), {})
            entries = [*member.items(), *found.get(member.get("db"), {}).items()]
            entries += [item for name in member if _RECEIVED.fullmatch(name) for item in found[member[name]].items()]
            kinds[frozenset((_NUMBERS.sub("", name), one == synced) for name, one in entries)].append(moment)
        return kinds

    def copy_after_power_loss(self, moment: int, random: Random, path: Path) -> None:
        """Create `path` with what a power loss at `moment` could leave of `root`. This stops the recording."""
        self.close()
        image = _Image(self._journal.read_text().splitlines()[: moment + 1], self._vault, random)
        image.write_directory(self.root.stat().st_ino, path)

    def lose_power(self, moment: int, random: Random) -> None:
        """Replace `root` with what a power loss at `moment` could leave. All files must be closed."""
        left = self.root.with_name("left")
        self.copy_after_power_loss(moment, random, left)
        shutil.rmtree(self.root)
        left.rename(self.root)
        self.sync_all()


@cache
def _parse(event: str) -> tuple[int, dict[int, int | Listing]]:
    """Return the inode that an event syncs, and the size or listing of each inode."""
    synced, *fields = event.split()
    found: dict = {}
    for directory, name, inode, size in zip(*[iter(fields)] * 4, strict=True):
        found.setdefault(int(directory), {})[name] = int(inode)
        found.setdefault(int(inode), {} if int(size) == _DIRECTORY else int(size))
    return int(synced), found


class _Image:
    """Writes one of the trees that a power loss after the given events could leave."""

    def __init__(self, events: list[str], vault: Path, random: Random) -> None:
        self._vault = vault
        self._random = random
        self._loss = random.choice([*["all", "whole writes"] * 2, *["some"] * 4, "none"])
        self._events = events

    def _states(self, inode: int) -> list:
        """Return the sizes of a file, or the listings of a directory, since its last sync, oldest first."""
        states, last = [], len(self._events) - 1
        for number in range(last, -1, -1):
            synced, found = _parse(self._events[number])
            if inode in found:
                if found[inode] not in states[-1:]:
                    states.append(found[inode])
                if number == 0 or (synced == inode and number < last):  # the last sync is interrupted
                    return states[::-1]
        empty = {} if (self._vault / str(inode)).is_dir() else 0
        return states[::-1] if empty in states[-1:] else [empty, *states[::-1]]

    def _choose(self, states: list):
        return {"all": states[0], "none": states[-1]}.get(self._loss, self._random.choice(states))

    def write_directory(self, inode: int, path: Path) -> None:
        path.mkdir()
        listings = self._states(inode)
        listings = listings[-1:] if self._loss == "whole writes" else listings
        listing = self._choose(listings)
        names = {(name, one) for state in listings for name, one in state.items()}
        has_rename = len(names) > len({one for _, one in names})
        if not has_rename and self._random.random() < 0.7:
            chosen = {name: self._choose(listings).get(name) for name in sorted(name for name, _ in names)}
            listing = {name: one for name, one in chosen.items() if one is not None}
        for name, one in sorted(listing.items()):
            if (self._vault / str(one)).is_dir():
                self.write_directory(one, path / name)
            else:
                keeps_only_synced = name.startswith("MANIFEST") and listing != listings[-1]
                (path / name).write_bytes(self._contents(one, keeps_only_synced=keeps_only_synced))

    def _contents(self, inode: int, *, keeps_only_synced: bool) -> bytes:
        random, sizes = self._random, self._states(inode)
        data = bytearray((self._vault / str(inode)).read_bytes())
        synced = sizes[0]
        size = synced if keeps_only_synced else self._choose(sizes)
        if self._loss == "some" and size > synced:
            start = random.randrange(synced, size)
            end = min(size, random.choice([size, start + _SECTOR_BYTES]))
            damage = random.choice(["none", "torn", "hole"])
            if damage == "torn":
                size = start
            elif damage == "hole":
                data[start:end] = bytes(end - start)
        return bytes(data[:size])
