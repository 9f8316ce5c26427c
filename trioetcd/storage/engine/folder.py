"""The directory of a member's engine, and the swap that installs an engine received from the leader.

    db                 the engine in use
    db.snap-INDEX      a received engine, whole and verified, not yet in use (INDEX as 16 hex digits)
    db.snap-INDEX.N    one that is being received, the Nth since the start: several may arrive at once, when the leader
                       changes or repeats a snapshot that it believes lost
    db.snap-copy       a hard-linked copy of a received engine, which serves reads during the swap
    db.old             the former engine, during the swap

A swap is two renames, and a crash may come between any two steps. `swap_in` may be repeated until it succeeds, and a
start does so when the newest snapshot was received and is not yet in use.

Some directories cannot be renamed: on overlayfs one that an image brought along (EXDEV), and a mount point (EBUSY).
Then the files are moved into `db` one by one, CURRENT last, so that a partial engine is never opened. The received
engine stays until all of them are durable.
"""

from __future__ import annotations

import errno
import shutil
from itertools import count
from pathlib import Path
from typing import Final, Protocol

from trioetcd.log import Logger
from trioetcd.storage.engine.closed_copy import COPY_NAME, copy_and_open
from trioetcd.storage.engine.leveldb import CURRENT, LevelEngine, empty_engine, remove_engine
from trioetcd.storage.engine.leveldb_check import check_tables, manifest_of
from trioetcd.storage.engine.leveldb_log import LevelDamage
from trioetcd.storage.engine.protocol import Engine
from trioetcd.storage.engine.transfer import EngineReceiver
from trioetcd.storage.filesystem import FILE_MODE, FileSystem, OsFileSystem

_NOT_RENAMED: Final = frozenset((errno.EXDEV, errno.EBUSY))


class Receiver(Protocol):
    """An engine on its way in."""

    def feed(self, data: bytes) -> None:
        """Take the next bytes; raises `TransferDamage` for what is not as it was sent."""

    def finish(self) -> None:
        """Verify that all has come, and make it durable."""

    def abort(self) -> None:
        """Remove what has come so far."""


class EngineFolder(Protocol):
    """The directory of a member's engine. Its methods, and those of its receivers, block on the disk."""

    def open(self, *, create: bool) -> Engine:
        """Open the engine in use; with `create`, make an empty one where there is none."""
        ...

    def receive(self, index: int) -> Receiver:
        """A place for an engine that stands for the log up to `index`."""
        ...

    def has_received(self, index: int) -> bool:
        """True if such an engine is there, whole."""
        ...

    def open_received(self, index: int) -> Engine:
        """Open a copy of such an engine for reading. It may stay open during `swap_in`."""
        ...

    def discard_copy(self) -> None:
        """Remove the copy that `open_received` made, which must be closed."""

    def swap_in(self, index: int) -> None:
        """Put it in the place of the one in use, which must be closed; those before it are passed."""

    def discard_passed(self, index: int) -> None:
        """Remove received engines, whole, that stand for no more than `index`, which the one in use has reached."""

    def discard_received(self) -> None:
        """Remove every engine that is not in use, whole or not: to be called at a start, when none is awaited."""


class LevelEngineFolder:
    """Engines in folders of a real file system."""

    def __init__(self, *, directory: Path, filesystem: FileSystem, log: Logger) -> None:
        self._directory = directory
        self._filesystem = filesystem
        self._log = log
        self._current = directory / "db"
        self._old = directory / "db.old"
        self._receivers = count(1)  # `next` is atomic, and receivers start in threads

    def open(self, *, create: bool) -> Engine:
        """Open the engine in use; raises `EngineDamage` for what cannot be trusted, and for one that is not there."""
        engine = LevelEngine.open(self._current, create=create)
        for cut in engine.cuts:
            self._log.warning(
                "cut off the broken end of a file of the database, left by a crash; the write-ahead log has it",
                file=str(cut.file),
                offset=cut.offset,
                what=cut.what,
            )
        return engine

    def receive(self, index: int) -> Receiver:
        """Start an engine aside, in a place of its own."""
        path = self._received(index)
        part = path.with_name(f"{path.name}.{next(self._receivers)}")
        remove_engine(part)
        return _KeptWhenWhole(part=part, path=path, filesystem=self._filesystem)

    def has_received(self, index: int) -> bool:
        """True if an engine for `index` is there, whole: it has its name only then, and loses CURRENT first."""
        return (self._received(index) / CURRENT).exists()

    def open_received(self, index: int) -> Engine:
        return copy_and_open(self._received(index))

    def discard_copy(self) -> None:
        remove_engine(self._directory / COPY_NAME)

    def swap_in(self, index: int) -> None:
        """Put the received engine in place; may be repeated after a crash at any step."""
        if self.has_received(index):
            try:
                self._exchange(self._received(index))
            except OSError as error:
                if error.errno not in _NOT_RENAMED:
                    raise
                self._refill(self._received(index))
        shutil.rmtree(self._old, ignore_errors=True)
        self.discard_passed(index)

    def _exchange(self, received: Path) -> None:
        """Give the received engine the name of the one in use."""
        if self._current.exists():
            shutil.rmtree(self._old, ignore_errors=True)
            self._filesystem.rename(self._current, self._old)
        self._filesystem.rename(received, self._current)
        self._filesystem.sync_directory(self._directory)

    def _refill(self, received: Path) -> None:
        """Put the files of the received engine in the place of those of the one in use."""
        self._filesystem.make_directory(self._current)
        empty_engine(self._current)
        names = [name for name in self._filesystem.list_directory(received) if name != CURRENT]
        for name in names:
            _put(received / name, self._current / name)
        self._filesystem.sync_directory(self._current)
        _put(received / CURRENT, self._current / CURRENT)
        self._filesystem.sync_directory(self._current)

    def discard_passed(self, index: int) -> None:
        """Remove received engines, whole, that stand for no more than `index`: the core passed them over."""
        for path in self._directory.glob("db.snap-" + "?" * 16):
            if path <= self._received(index):
                remove_engine(path)

    def discard_received(self) -> None:
        """Remove every engine that was received and not put in place, whole or not, and what a swap left behind."""
        for path in (*self._directory.glob("db.snap-*"), *self._directory.glob(self._old.name)):
            shutil.rmtree(path)

    def _received(self, index: int) -> Path:
        return self._directory / f"db.snap-{index:016x}"


def explain_unreadable(directory: Path) -> str:
    """Say why the engine in use below `directory` cannot be read, as far as its files tell."""
    try:
        check_tables(directory / "db", manifest_of(directory / "db").table_sizes)
    except (LevelDamage, OSError) as error:
        return f"database {directory / 'db'} is damaged: {error}"
    return "the files of the database have the size in which they were written; look for errors of the disk"


def _put(source: Path, target: Path) -> None:
    """Give a durable file another name, or copy it, durably, where that cannot be."""
    try:
        target.hardlink_to(source)
    except OSError:
        shutil.copyfile(source, target)
        target.chmod(FILE_MODE)
        file = OsFileSystem().open(target)
        try:
            file.sync()
        finally:
            file.close()


class _KeptWhenWhole:
    """A receiver whose result gets its name only when it is whole, and only if no other has it.

    What has the name may already be counted on by the log. It is the same state: of one index there is only one.
    """

    def __init__(self, *, part: Path, path: Path, filesystem: FileSystem) -> None:
        self._receiver = EngineReceiver(path=part)
        self._part = part
        self._path = path
        self._filesystem = filesystem

    def feed(self, data: bytes) -> None:
        self._receiver.feed(data)

    def finish(self) -> None:
        self._receiver.finish()
        if self._path.exists():
            remove_engine(self._part)
            return
        self._filesystem.rename(self._part, self._path)
        self._filesystem.sync_directory(self._path.parent)

    def abort(self) -> None:
        self._receiver.abort()
