"""Steps that send, receive and install snapshots."""

from contextlib import ExitStack, closing, suppress
from itertools import chain, count
from unittest.mock import patch

from tests.storage.model.engine_steps import EngineSteps, between, expect_private
from tests.storage.model.scenario import expect_same
from trioetcd.config.member import REQUEST_BYTES_MAX
from trioetcd.storage.disk.filesystem import DiskFailure
from trioetcd.storage.engine import transfer
from trioetcd.storage.engine.folder import Receiver
from trioetcd.storage.engine.read_only import ReadOnlyEngine
from trioetcd.storage.engine.transfer import TransferDamage, TransferReader, write_engine, write_pairs
from trioetcd.storage.schema import REVISION_PREFIX


class TransferSteps(EngineSteps):
    def send(self) -> None:
        """Stream a view while the engine changes."""
        reader, pairs, expected = TransferReader(), [], sorted(self.contents.items())
        slice_bytes = self.random.choice([300, transfer.SLICE_BYTES])
        largest_bytes = max((len(key) + len(value) for key, value in expected), default=0)
        with self.engine.view() as view, patch.object(transfer, "SLICE_BYTES", slice_bytes):
            for number, chunk in enumerate(write_engine(view)):
                assert len(chunk) <= 4 * slice_bytes + largest_bytes, f"a slice is too large: {len(chunk)} bytes"
                pairs += [pair for some in reader.feed(chunk) for pair in some]
                if number < 3:
                    self.random.choice([self.write_and_flush, self.delete_many])()
        reader.finish()
        expect_same("a sent snapshot", pairs, expected)

    def receive_damaged(self) -> None:
        """A stream with any lost, repeated, moved or changed part must be refused, and leave no files."""
        random, index = self.random, self.index + 2
        with patch.object(transfer, "SLICE_BYTES", 1):
            frames = list(write_pairs((b"%d" % number, random.randbytes(5)) for number in range(4)))
        for _ in range(3):
            damaged, place = list(frames), random.randrange(len(frames))
            match random.randrange(5):
                case 0:
                    del damaged[place : random.choice([place + 1, len(frames)])]
                case 1:
                    damaged.insert(random.choice([place, len(frames)]), frames[place])
                case 2:
                    damaged[place - 1], damaged[place] = damaged[place], damaged[place - 1]
                case 3:
                    damaged.append(bytes(random.randrange(30)) + b"\1")
                case 4:
                    damaged[place] = frame = bytearray(frames[place])
                    frame[random.randrange(len(frame))] ^= 1 << random.randrange(8)
            receiver = self.folder.receive(index)
            with suppress(TransferDamage):
                for chunk in random.choice([damaged, [b"".join(damaged)]]):
                    receiver.feed(bytes(chunk))
                receiver.finish()
                raise AssertionError("a damaged snapshot was accepted")
            receiver.abort()
        self.expect_only_the_active_engine()
        self.expect_released([name for name in self.held_files() + self.open_files() if "/db.snap-0" in name])

    def read_edge_cases(self) -> None:
        """Parse streams that the engine rarely produces: empty, padded, with huge values, or with unsorted keys."""
        random = self.random
        size = random.choice([0, 0, 0, 70_000, 1_600_000, REQUEST_BYTES_MAX if random.random() < 0.3 else 0])
        pairs = [(b"%d" % number, bytes(size * (number == 1))) for number in range(random.randrange(5))]
        stream = b"".join(write_pairs(pairs)) + bytes(random.choice([0, 3, 511]))
        reader, step = TransferReader(), 65536 if size else random.choice([1, 7, 1000])
        slices = [some for start in range(0, len(stream), step) for some in reader.feed(stream[start : start + step])]
        reader.finish()
        expect_same("a parsed stream", chain(*slices), pairs)
        keys = [b"", b"a", b"b", b"c"]
        place = random.randrange(1, len(keys))
        keys[place] = random.choice(keys[:place])
        with patch.object(transfer, "SLICE_BYTES", random.choice([1, 3, 100])):
            unsorted = b"".join(write_pairs((key, b"v") for key in keys))
        endless = transfer.STREAM_MAGIC + (1 << 31).to_bytes(4, "little") + b"crc!\1"
        for damaged in (unsorted, endless):
            with suppress(TransferDamage):
                list(TransferReader().feed(damaged))
                raise AssertionError(f"a damaged stream was accepted: {damaged!r:.80}")

    def read_as_a_backup(self) -> None:
        """A snapshot file is served by an engine of its own."""
        pairs = sorted(self.contents.items())[:2000]
        engine = ReadOnlyEngine(lambda: iter(pairs))
        for reader in (engine, engine.view()):
            for start, end in (self.random_bounds(), (b"", REVISION_PREFIX + b"\xff"), (REVISION_PREFIX, None)):
                expect_same("a read-only range", reader.range(start, end), between(dict(pairs), start, end))

    def _next_index(self) -> int:
        """Return a snapshot index, often next to one that needs another digit."""
        least = self.index + 5
        base = self.random.choice([10, 16])
        least = max(least, self.random.choice([0, 0, 0, 2**32 - 5, 16**10 - 5]))
        boundary = next(base**power for power in count() if base**power > least)
        self.index = self.random.choice([least, boundary - 1, boundary]) if least < 2**56 else least
        return self.index

    def _start_transfer(self, index: int, stack: ExitStack) -> Receiver:
        receiver = self.folder.receive(index)
        stack.callback(receiver.abort)
        for chunk in write_pairs([(b"other", b"%d" % index)]):
            receiver.feed(chunk)
        return receiver

    def install(self) -> None:
        """Install a later position in the order of `Snapshotter.install`. Other transfers may overlap."""
        random, folder, index = self.random, self.folder, self._next_index()
        self.flush()
        self.record([*self.random_batch(), *random.choice([[], self.many_deletions()]), (b"m", random.randbytes(8))])
        position = self.flushed = len(self.batches)
        self.unstarted = None
        with ExitStack() as stack:
            if random.random() < 0.2:  # an older snapshot that is never installed
                self._start_transfer(index - 1, stack).finish()
            overlapping = [one for one in (index, index + 1) if random.random() < 0.25]
            others = {one: self._start_transfer(one, stack) for one in overlapping}
            self.receive(index, position, write_pairs(sorted(self.contents.items())))
            expect_private(*self.directory.iterdir())
            if index in others:
                others.pop(index).abort()
            is_newer_complete = bool(others) and random.random() < 0.5
            if is_newer_complete:
                others[index + 1].finish()
            folder.discard_passed(index - random.randint(1, 2))
            self._swap_in(index)
            if others:
                if not is_newer_complete:
                    folder.discard_passed(index + 1)
                    others[index + 1].finish()
                with closing(folder.open_received(index + 1)) as newer:
                    expect_same("a newer snapshot", newer.range(b"", None), [(b"other", b"%d" % (index + 1))])
                folder.discard_copy()
                folder.discard_passed(index + 1)
        self.finish_interrupted_readers()
        self.expect_only_the_active_engine()
        self.expect_released([name for name in self.held_files() + self.open_files() if "/member/db." in name])
        self.check_all("after installing a snapshot")
        if random.random() < 0.5:
            self.write()
            self.barrier()
        self.maybe_crash()

    def before_swap(self) -> None:
        """A hook for injecting faults."""

    def _swap_in(self, index: int) -> None:
        with closing(self.folder.open_received(index)) as copy:
            self.engine.settle()
            self.engine.close()
            self.engine.base = copy
            self.before_swap()
            try:
                self.folder.swap_in(index)
            except DiskFailure:  # a later sync need not persist the names, so the next start must repeat the swap
                is_unsynced = (self.directory / "db.old").exists() and not self.calls.has_failed
                assert self.folder.has_received(index) or not is_unsynced, "a swap whose sync failed counts as done"
                raise
            self.check_all("the copy of a snapshot")
            self.engine.base = self.folder.open(create=False)
        self.folder.discard_copy()
