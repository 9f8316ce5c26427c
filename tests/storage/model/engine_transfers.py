"""Steps that send, receive and install snapshots."""

from __future__ import annotations

from contextlib import ExitStack, closing, suppress
from unittest.mock import patch

from tests.storage.model.engine_steps import EngineSteps
from tests.storage.model.scenario import expect_same
from trioetcd.storage.engine import transfer
from trioetcd.storage.engine.folder import Receiver
from trioetcd.storage.engine.transfer import TransferDamage, TransferReader, write_engine, write_pairs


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
        random, position = self.random, len(self.batches) + 1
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
            receiver = self.folder.receive(position)
            with suppress(TransferDamage):
                for chunk in random.choice([damaged, [b"".join(damaged)]]):
                    receiver.feed(bytes(chunk))
                receiver.finish()
                raise AssertionError("a damaged snapshot was accepted")
            receiver.abort()
        self.expect_only_the_active_engine()

    def _start_transfer(self, position: int, stack: ExitStack) -> Receiver:
        receiver = self.folder.receive(position)
        stack.callback(receiver.abort)
        for chunk in write_pairs([(b"other", b"%d" % position)]):
            receiver.feed(chunk)
        return receiver

    def install(self) -> None:
        """Install a later position in the order of `Snapshotter.install`. Other transfers may overlap."""
        random, folder = self.random, self.folder
        self.flush()
        self.close_readers()
        self.record([*self.random_batch(), *random.choice([[], self.many_deletions()]), (b"m", random.randbytes(8))])
        position = self.flushed = len(self.batches)
        with ExitStack() as stack:
            overlapping = [one for one in (position, position + 1) if random.random() < 0.25]
            others = {one: self._start_transfer(one, stack) for one in overlapping}
            self.receive(position, write_pairs(sorted(self.contents.items())))
            if position in others:
                others.pop(position).abort()
            is_newer_complete = bool(others) and random.random() < 0.5
            if is_newer_complete:
                others[position + 1].finish()
            folder.discard_passed(position - 1)
            self._swap_in(position)
            if others:
                if not is_newer_complete:
                    folder.discard_passed(position + 1)
                    others[position + 1].finish()
                with closing(folder.open_received(position + 1)) as newer:
                    expect_same("a newer snapshot", newer.range(b"", None), [(b"other", b"%d" % (position + 1))])
                folder.discard_copy()
                folder.discard_passed(position + 1)
        self.expect_only_the_active_engine()
        self.check_all("after installing a snapshot")
        if random.random() < 0.5:
            self.write()
            self.barrier()
        self.maybe_crash()

    def _swap_in(self, position: int) -> None:
        with closing(self.folder.open_received(position)) as copy:
            self.engine.settle()
            self.engine.close()
            self.engine.base = copy
            self.folder.swap_in(position)
            self.check_all("the copy of a snapshot")
            self.engine.base = self.folder.open(create=False)
        self.folder.discard_copy()
