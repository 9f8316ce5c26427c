"""Responses are flushed at the end of a burst, in the next event loop iteration, or when a batch is full."""

import trio
import trio.testing

from trioetcd.net.sockets.outbox import Outbox


class Sender:
    def __init__(self, *, is_full: bool = False) -> None:
        self.is_full = is_full
        self.flushes = 0
        self.is_finished = False

    def flush(self) -> bool:
        self.flushes += 1
        return not self.is_full

    async def finish_sending(self) -> None:
        await trio.lowlevel.checkpoint()
        self.is_finished = True


async def test_a_full_batch_of_responses_is_flushed_before_the_next_loop_iteration() -> None:
    outbox = Outbox()
    watcher, *answered = (Sender() for _ in range(41))
    answered[3].is_full = True
    async with trio.open_nursery() as nursery:
        await nursery.start(outbox.run)
        outbox.add(watcher)
        for sender in answered:
            outbox.add_to_group(sender)
        assert [sender.flushes for sender in answered] == [1] * 32 + [0] * 8
        assert not watcher.flushes, "flushing a full batch must not flush a stream outside that batch"
        await trio.testing.wait_all_tasks_blocked()
        assert [sender.flushes for sender in answered] == [1, 1, 1, 2] + [1] * 36
        assert watcher.flushes == 1
        assert answered[3].is_finished
        nursery.cancel_scope.cancel()


async def test_responses_queued_while_flushing_is_paused_are_sent_by_an_explicit_flush() -> None:
    outbox = Outbox()
    async with trio.open_nursery() as nursery:
        await nursery.start(outbox.run)
        await trio.testing.wait_all_tasks_blocked()
        answered = [Sender(), Sender(), Sender(is_full=True)]
        with outbox:
            outbox.add(answered[0])
            for sender in answered[1:]:
                outbox.add_to_group(sender)
            assert not any(sender.flushes for sender in answered)
        assert [sender.flushes for sender in answered] == [1, 1, 1]
        await trio.testing.wait_all_tasks_blocked()
        assert [sender.is_finished for sender in answered] == [False, False, True]
        assert answered[0].flushes == 1
        late = Sender()
        outbox.add(late)
        await trio.testing.wait_all_tasks_blocked()
        assert late.flushes == 1, "a stream queued after the explicit flush must be flushed in the next loop iteration"
        nursery.cancel_scope.cancel()
