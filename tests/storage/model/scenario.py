"""What both scenarios share: random settings, the engine's directory, crashes, and recovery as a member does it."""

import ctypes
import errno
import os
import re
import shutil
from bisect import bisect_right
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from random import Random
from unittest.mock import patch

from tests.storage.model.disk import Disk
from tests.storage.model.file_calls import file_calls
from trioetcd.log import null_logger
from trioetcd.storage.disk import write_back
from trioetcd.storage.disk.filesystem import OsFileSystem
from trioetcd.storage.engine import Engine, leveldb, live_files, transfer
from trioetcd.storage.engine.folder import LevelEngineFolder
from trioetcd.storage.engine.leveldb_check import check_tables, manifest_of
from trioetcd.storage.engine.transfer import TransferDamage


class Crash(Exception):
    """Ends the member's current life with a power loss."""


def _fail(code: int) -> None:
    raise OSError(code, os.strerror(code))


class MountedEngine(OsFileSystem):
    """A file system on which the active engine's directory cannot be renamed."""

    def __init__(self, code: int) -> None:
        self._code = code

    def rename(self, source: Path, target: Path, /) -> None:
        if "db" in (source.name, target.name):
            _fail(self._code)
        super().rename(source, target)


def expect_same(what: str, found: Iterable, expected: Iterable) -> None:
    found, expected = list(found), list(expected)
    if found != expected:
        extra, missing = sorted({*found} - {*expected}), sorted({*expected} - {*found})
        raise AssertionError(
            f"{what}: {len(found)} items, expected {len(expected)}; {len(extra)} unexpected, such as "
            f"{extra[:1]!r:.80}; {len(missing)} missing, such as {missing[:1]!r:.80}"
        )


def _mappings() -> dict[str, str]:
    """Return the names of the files that are mapped without access rights, by address."""
    lines = [line.split(maxsplit=5) for line in Path("/proc/self/maps").read_text().splitlines() if " ---p " in line]
    return {fields[0]: fields[-1] for fields in lines if "/member/" in fields[-1]}


def recover(folder: LevelEngineFolder, snapshot: int, *, is_created: bool) -> Engine:
    """Open the engine like `startup/files/bootstrap.py`."""
    if folder.has_received(snapshot):
        folder.swap_in(snapshot)
    return folder.open(create=not is_created)


class Scenario:
    """A member's storage through several lives. A position counts the changes that the model has made."""

    def __init__(self, random: Random, disk: Disk, patches: ExitStack, steps: Counter[str]) -> None:
        self.random = random
        self.disk = disk
        self.steps = steps
        self.trace: list[str] = []
        self.bookkeeping_bytes = random.choice([8 << 10, 32 << 10, 1 << 20])
        self._patches = patches
        self.set(
            leveldb,
            _TABLE_BYTES=1 << 20,  # LevelDB's minimum
            WRITE_BUFFER_BYTES=random.choice([64 << 10, 64 << 10, 256 << 10, 4 << 20]),
            BOOKKEEPING_BYTES=self.bookkeeping_bytes,
        )
        self.set(transfer, _WRITE_BUFFER_BYTES=random.choice([64 << 10, 4 << 20]))
        self.set(write_back, STEP_BYTES=random.choice([16 << 10, 1 << 20]))
        self.set(live_files, HELD_MAX=random.choice([3, live_files.HELD_MAX, live_files.HELD_MAX]))
        if random.random() < 0.3:
            code = random.choice([errno.EPERM, errno.EXDEV, errno.ENOTSUP, errno.EMLINK])
            patches.enter_context(patch.object(Path, "hardlink_to", side_effect=lambda _: _fail(code)))
        self.directory = disk.root / "member"
        self._filesystem = random.choice([*[OsFileSystem()] * 3, *map(MountedEngine, (errno.EBUSY, errno.EXDEV))])
        self.is_mounted = isinstance(self._filesystem, MountedEngine)
        self.folder = LevelEngineFolder(directory=self.directory, filesystem=self._filesystem, log=null_logger())
        self.is_created = False
        self.durable = 0  # the position that must survive a power loss
        self.snapshot = 0  # the index of the last received snapshot, which the WAL would name
        self._promises = [(0, False, 0, 0)]  # the moment from which each value of the three above held
        self._step_moment = 0
        self._checked: Counter[object] = Counter()  # the power losses, by kind of moment
        self._step_seeds = Random(random.random())
        self._crash_share = random.choice([0.03, 0.2, 0.5])  # some states build up only during a long life
        self._countdowns: list[ctypes.c_long] = []  # to the failures that were requested
        self.calls = file_calls()
        patches.callback(self.calls.reset)

    def set(self, module: object, **constants: int) -> None:
        self._patches.enter_context(patch.multiple(module, **constants))

    def choose_weights(self, weights: dict[str, int]) -> None:
        """Make some steps rare or frequent for this whole run."""
        self._weights = {name: weight * self.random.choice([0.2, 1, 1, 3]) for name, weight in weights.items()}

    def next_step(self):
        self.random.seed(self._step_seeds.random())  # threads make the number of draws in a step vary
        (name,) = self.random.choices(list(self._weights), list(self._weights.values()))
        self.note(name)
        if name != "crash":
            self._step_moment = self.disk.moment
        return getattr(self, name)

    def note(self, name: str) -> None:
        self.trace.append(name)
        self.steps[name] += 1

    def promise(self, position: int) -> None:
        """Record that the storage has just reported `position` as durable."""
        self.durable = max(self.durable, position)
        self._promises.append((self.disk.moment, self.is_created, self.durable, self.snapshot))

    def maybe_crash(self) -> None:
        """Often crash during or right after a step that makes promises, before a later sync can hide a broken one."""
        if self.random.random() < self._crash_share:
            raise Crash

    def fail_a_sync(self, within: int) -> None:
        self._count_down(self.disk.syncs_to_fail, within)

    def fail_a_write(self, within: int) -> None:
        self._count_down(self.disk.writes_to_fail, within)

    def _count_down(self, counter: ctypes.c_long, within: int) -> None:
        counter.value = self.random.randint(1, within)
        self._countdowns.append(counter)

    def forget_failure(self) -> None:
        self.calls.reset()
        while self._countdowns:
            self._countdowns.pop().value = 0

    @property
    def has_failed(self) -> bool:
        return self.calls.has_failed or any(not counter.value for counter in self._countdowns)

    def choose_crash_moment(self) -> int:
        """Return the present, or a moment of the last step. Call this before closing any file."""
        self.forget_failure()
        now = self.disk.observe()
        self.disk.stall_ms.value = 0
        promised = [moment for moment, *_ in self._promises if self._step_moment <= moment <= now]
        return self.random.choice([now, self.random.randint(min(self._step_moment, now), now), *promised[-2:]])

    def _promised_at(self, moment: int) -> tuple[int, bool, int, int]:
        return self._promises[bisect_right(self._promises, moment, key=lambda promise: promise[0]) - 1]

    def other_recoveries(self, latest: int) -> Iterator[tuple[Engine, int]]:
        """Yield the engine and the durable position after other power losses, at `latest` and in the last step."""
        root, kinds = self.disk.root.with_name("other"), self.disk.kinds_of_moments(self._step_moment)
        rare = sorted(kinds, key=lambda kind: self._checked[kind] + self.random.random())[:5]
        rare = rare[:1] + [kind for kind in rare[1:] if not self._checked[kind]]
        self._checked.update(rare)
        for moment in [*(self.random.choice(kinds[kind]) for kind in rare), latest]:
            self.disk.copy_after_power_loss(moment, self.random, root)
            _, is_created, durable, snapshot = self._promised_at(moment)
            current = root / "member/db/CURRENT"  # once it is valid, the engine must be complete
            if is_created and current.exists() and re.fullmatch(rb"MANIFEST-\d+\n", current.read_bytes()):
                check_tables(root / "member/db", manifest_of(root / "member/db").table_sizes)
            folder = LevelEngineFolder(directory=root / "member", filesystem=self._filesystem, log=null_logger())
            with closing(recover(folder, snapshot, is_created=is_created)) as engine:
                yield engine, durable
            shutil.rmtree(root)

    def lose_power(self, moment: int) -> None:
        self.note("power loss")
        self.disk.lose_power(moment, self.random)
        _, self.is_created, self.durable, self.snapshot = self._promised_at(moment)
        self.forget_moments()

    def forget_moments(self) -> None:
        self.forget_failure()
        self._step_moment, self._promises = 0, [(0, self.is_created, self.durable, self.snapshot)]

    def open_engine(self) -> Engine:
        self._step_moment = self.disk.moment
        self._leaked = set(_mappings())  # by earlier lives, which ended abruptly
        engine = recover(self.folder, self.snapshot, is_created=self.is_created)
        self.is_created = True
        self.promise(0)
        return engine

    def receive(self, index: int, position: int, chunks: Iterable[bytes]) -> None:
        """Receive a snapshot in random pieces, sometimes after an aborted or a duplicate transfer."""
        random, stream = self.random, b"".join(chunks)
        for outcome in [*random.choice([[], [], ["abort"], ["abandon"], ["finish"]]), "finish"]:
            receiver = self.folder.receive(index)
            cuts = sorted(random.randrange(random.choice([18, len(stream)])) for _ in range(3))
            try:
                for start, end in zip([0, *cuts], [*cuts, len(stream) if outcome == "finish" else 0], strict=True):
                    receiver.feed(stream[start:end])
                    self._expect_few_deleted_files()
                if outcome == "abandon":
                    self.expect_refused(receiver)
                elif outcome == "finish":
                    receiver.finish()
                    self.snapshot = index
                    self.promise(position)
            finally:
                receiver.abort()
            assert self.folder.has_received(index) == (self.snapshot == index), (
                "has_received must be true only for the snapshot that was fully received"
            )

    def _expect_few_deleted_files(self) -> None:
        """A long transfer must not keep the logs that LevelDB has deleted."""
        held = [name for name in self.held_files() if "db.snap-0" in name and not Path(name).exists()]
        assert len(held) <= 3 or self.has_failed, f"a transfer keeps disk space allocated: {held}"

    def held_files(self) -> list[str]:
        """Return the files that engines keep mapped, so that LevelDB does not free them under its mutex."""
        return [name for address, name in _mappings().items() if address not in self._leaked]

    def open_files(self) -> list[str]:
        """Return the files that have a descriptor. Those that `syncs.c` holds are inheritable, and not included."""
        names = []
        for descriptor in Path("/proc/self/fd").iterdir():
            with suppress(OSError):  # it was closed meanwhile
                if not os.get_inheritable(int(descriptor.name)):
                    names.append(str(descriptor.readlink()))
        return [name for name in names if name.startswith(str(self.directory))]

    def expect_refused(self, receiver) -> None:
        try:
            receiver.finish()
        except TransferDamage:
            return
        raise AssertionError("a truncated snapshot was accepted")

    def expect_only_the_active_engine(self) -> None:
        names = {path.name for path in self.directory.iterdir()} - {"db.snap-reopen"}
        assert names == {"db"} or self.has_failed, f"expected the data directory to contain only 'db', found {names}"
