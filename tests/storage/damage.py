"""Damages each file of a small data directory on a real disk, and checks how a member responds.

    python -m tests.storage.damage --stride 20      # every 20th byte; add --only MANIFEST to select files

A member that finds a damaged file must either refuse to start, with a message that names the file and the problem, or
serve every acknowledged key.
"""

import argparse
import re
import shutil
import sys
import tempfile
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager
from pathlib import Path
from random import Random
from typing import NamedTuple

from trioetcd.api import messages as m
from trioetcd.config import StartRefused
from trioetcd.log import null_logger
from trioetcd.storage.disk.filesystem import OsFileSystem
from trioetcd.storage.engine.folder import LevelEngineFolder
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.member import MemoryMember
from trioetcd.testing.simulation import simulate

SEGMENT_BYTES = 16_384
Keys = dict[bytes, bytes]


class Directory(NamedTuple):
    """A data directory as `kill -9` left it, older copies of it, and the keys that were acknowledged."""

    path: Path
    older: tuple[Path, ...]
    keys: Keys


class Damage(NamedTuple):
    """A change to one file; `path` is relative to the data directory."""

    path: Path
    what: str
    do: Callable[[Path], object]


@asynccontextmanager
async def member_on(data_dir: Path, *, segment_bytes: int = SEGMENT_BYTES, **settings) -> AsyncIterator[MemoryMember]:
    """Create a single-member cluster with files on a real disk and everything else simulated. It is not started."""
    async with MemoryCluster(
        1,
        start=False,
        data_dir=data_dir,
        wal_segment_bytes=segment_bytes,
        snapshot_count=40,
        snapshot_catchup_entries=5,
        **settings,
    ) as cluster:
        (member,) = cluster.members
        member.filesystem = OsFileSystem()
        member.engines = LevelEngineFolder(
            directory=data_dir / "member", filesystem=member.filesystem, log=null_logger()
        )
        yield member


async def read_all(member: MemoryMember) -> Keys:
    """Return every key with its value."""
    return {kv.key: kv.value for kv in (await member.client.get("", prefix=True)).kvs}


def write_directory(folder: Path) -> Directory:
    """Create a data directory under `folder` with several tables, WAL segments and snapshots, and an unsynced tail."""
    return simulate(_write_directory, folder)


async def _write_directory(folder: Path) -> Directory:
    data_dir, killed = folder / "data", folder / "killed"
    chance = Random(1)
    older = []
    async with member_on(data_dir) as member:
        await member.start()
        for number in range(170):
            await member.client.put(f"key{number % 90:03}", chance.randbytes(100))
            if number in (30, 60, 120):
                await member.client.call(m.DefragmentRequest())
            if number in (75, 135, 155):
                await member.parts.write_behind.flush()
                member.parts.machine.engine.compact(b"\xfe", b"\xff")  # flushes the memtable without merging
            if number in (45, 100, 150):
                older.append(folder / f"older-{number}")
                shutil.copytree(data_dir, older[-1])
        keys = await read_all(member)
        await member.parts.write_behind.flush()
        shutil.copytree(data_dir, killed)
        await member.stop()
    return Directory(killed, tuple(older), keys)


def all_damages(directory: Directory, *, stride: int) -> Iterator[Damage]:
    """For each file: delete it, restore an older copy, and flip a bit or truncate at every `stride`th byte."""
    chance = Random(stride)
    for path in sorted(path for path in directory.path.rglob("*") if path.is_file()):
        name = path.relative_to(directory.path)
        yield Damage(name, "missing", Path.unlink)
        for older in directory.older:
            if (older / name).exists() and (older / name).read_bytes() != path.read_bytes():
                yield Damage(name, f"as in {older.name}", lambda file, old=older / name: shutil.copy(old, file))
        size = path.stat().st_size
        for offset in range(chance.randrange(stride), size, stride):
            bit = chance.randrange(8)
            yield Damage(
                name, f"bit {bit} of byte {offset} flipped", lambda file, at=offset, bit=bit: flip(file, at, bit)
            )
            yield Damage(name, f"cut to {offset} of {size} bytes", lambda file, end=offset: cut(file, end))


def flip(path: Path, offset: int, bit: int = 4) -> None:
    """Flip one bit of a file."""
    data = bytearray(path.read_bytes())
    data[offset] ^= 1 << bit
    path.write_bytes(data)


def cut(path: Path, size: int) -> None:
    """Truncate a file."""
    with path.open("r+b") as file:
        file.truncate(size)


def fault_of(directory: Directory, damage: Damage | None, copy: Path) -> str | None:
    """Start a member on a damaged copy. Describe what is wrong with the outcome, or return None."""
    shutil.copytree(directory.path, copy)
    try:
        if damage is not None:
            damage.do(copy / damage.path)
        return simulate(_fault_of, copy, directory.keys, damage)
    finally:
        shutil.rmtree(copy)


async def _fault_of(data_dir: Path, keys: Keys, damage: Damage | None) -> str | None:
    async with member_on(data_dir) as member:
        try:
            await member.start()
        except StartRefused as refusal:
            return (
                None if damage is not None and _names(str(refusal), data_dir / damage.path) else f"refused: {refusal}"
            )
        found = await read_all(member)
        await member.stop()
    lost = sum(found.get(key) != value for key, value in keys.items())
    return f"{lost} of {len(keys)} keys are lost, and nobody is told" if lost else None


def _names(refusal: str, path: Path) -> bool:
    """True if the error names the file, or its directory if the file is missing or was replaced."""
    return path.name in refusal or re.search(re.escape(str(path.parent)) + r"\b", refusal) is not None


def main() -> int:
    """Try every kind of damage, and report partial data and errors that do not name the file."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--stride", type=int, default=20, help="damage every Nth byte (default: 20)")
    parser.add_argument("--only", default="", help="only files with this in their path")
    options = parser.parse_args()
    tried = failed = 0
    with tempfile.TemporaryDirectory() as folder:
        directory = write_directory(Path(folder))
        for damage in all_damages(directory, stride=options.stride):
            if options.only in str(damage.path):
                fault = fault_of(directory, damage, Path(folder, "copy"))
                tried += 1
                failed += fault is not None
                if fault is not None:
                    print(f"{damage.path} {damage.what}: {fault}", flush=True)  # noqa: T201 - a command
    print(f"{tried} damages, {failed} of them not as they should be")  # noqa: T201 - a command
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
