"""A member for which `kill -9` acts as a power failure: `python -m tests.harness.page_cache FLAGS`.

The WAL and snapshots go through a file system that buffers writes in this process until they are synced. LevelDB
bypasses it, so `lose_database_tail` truncates LevelDB's log after the kill. Directory entries always survive here;
`trioetcd.testing.disk` simulates their loss.
"""

import os
import struct
import sys
from collections import defaultdict
from dataclasses import replace
from pathlib import Path

import trio

from trioetcd.cli.member.serve import serve_member
from trioetcd.config import MemberConfig
from trioetcd.log import Logger
from trioetcd.nursery_server import run_member
from trioetcd.production.environment import production_environment
from trioetcd.storage.disk.filesystem import File, OsFileSystem

SYNCED = struct.Struct("<QQ")  # The synced position in LevelDB's log; see trioetcd/storage/engine/leveldb_log.py.
type Write = tuple[int, bytes]


class WriteBackFileSystem(OsFileSystem):
    """The real file system, with a page cache that is lost when the process dies."""

    def __init__(self) -> None:
        self.unsynced: defaultdict[Path, list[Write]] = defaultdict(list)

    def create(self, path: Path, /) -> WriteBackFile:  # type: ignore[override] # another `File`, as the protocol allows
        return WriteBackFile(super().create(path), self.unsynced[path])

    def open(self, path: Path, /) -> WriteBackFile:  # type: ignore[override] # as above
        return WriteBackFile(super().open(path), self.unsynced[path])

    def rename(self, source: Path, target: Path, /) -> None:
        super().rename(source, target)
        self.unsynced[target] = self.unsynced.pop(source, [])

    def unlink(self, path: Path, /) -> None:
        super().unlink(path)
        self.unsynced.pop(path, None)


class WriteBackFile:
    """A `File` that passes its writes to the operating system only when it is synced."""

    def __init__(self, file: File, unsynced: list[Write]) -> None:
        self._file = file
        self._unsynced = unsynced

    def size(self) -> int:
        return max([self._file.size(), *(offset + len(data) for offset, data in self._unsynced)])

    def written_size(self) -> int:
        return max([self._file.written_size(), *(offset + len(data) for offset, data in self._unsynced)])

    def read(self, offset: int, size: int, /) -> bytes:
        size = max(0, min(size, self.size() - offset))
        found = bytearray(self._file.read(offset, size).ljust(size, b"\0"))
        for start, data in self._unsynced:
            first, last = max(start, offset), min(start + len(data), offset + size)
            if first < last:
                found[first - offset : last - offset] = data[first - start : last - start]
        return bytes(found)

    def write(self, offset: int, data: bytes, /) -> None:
        self._unsynced.append((offset, bytes(data)))

    def begin_writing(self, _offset: int, _size: int, /) -> None:
        """Do nothing: in the worst case, write-back has not started when the process dies."""

    def preallocate(self, size: int, /) -> None:
        self._file.preallocate(size)

    def sync(self) -> None:
        for offset, data in self._unsynced:
            self._file.write(offset, data)
        self._unsynced.clear()
        self._file.sync()

    def close(self) -> None:
        self._file.close()


def lose_database_tail(data_dir: Path) -> int:
    """Truncate LevelDB's log files to their synced length, as a power loss would. Return the bytes lost."""
    folder, lost = data_dir / "member" / "db", 0
    synced = folder / "SYNCED"
    number, size = SYNCED.unpack_from(synced.read_bytes()) if synced.exists() else (0, 0)
    for path in folder.glob("*.log"):
        if int(path.stem) >= number:
            kept = min(path.stat().st_size, size if int(path.stem) == number else 0)
            lost += path.stat().st_size - kept
            os.truncate(path, kept)
    return lost


async def run_with_page_cache(
    config: MemberConfig, *, log: Logger, stop: trio.Event, task_status: trio.TaskStatus[object]
) -> None:
    environment = replace(production_environment(config, log=log), filesystem=WriteBackFileSystem())
    await run_member(config, environment=environment, stop=stop, task_status=task_status)


def main() -> int:
    """Run the member. Flags must have the form `--name=value`."""
    flags = dict(flag.removeprefix("--").split("=", 1) for flag in sys.argv[1:])
    return serve_member(flags, os.environ, run=run_with_page_cache)


if __name__ == "__main__":
    sys.exit(main())
