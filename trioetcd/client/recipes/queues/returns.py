"""Puts an item back into its queue if the `get` that removed it was cancelled.

The removal is a task of the client, because dropping its response would lose the item. The item returns under its own
key, so it keeps its place, and the client's other consumers wait for that.
"""

from collections.abc import Awaitable, Callable

import trio

from trioetcd.api import messages as m
from trioetcd.api.errors import Code
from trioetcd.client.blocks import PATIENCE_SECONDS, Tasks, wait_cleanup
from trioetcd.client.errors import EtcdError, Unavailable
from trioetcd.client.log import LOGGER
from trioetcd.client.transport.channel import ClientClosed
from trioetcd.client.transport.failures import Meaning, meaning_of

type Write = Callable[[bytes, bytes], Awaitable[object]]


class Returns:
    """The items of one client that are on their way back. Queues are identified by their full names."""

    def __init__(self) -> None:
        self.count = 0
        """Increases whenever an item may have returned, which outdates every listing that was read before."""
        self._pending: dict[trio.Event, bytes] = {}

    async def wait(self, queue: bytes) -> None:
        """Wait for the returning items of a queue, unless they are stuck at a member other than the caller's."""
        for done in [done for done, name in self._pending.items() if name == queue]:
            with trio.move_on_after(PATIENCE_SECONDS):
                await done.wait()
            self._pending.pop(done, None)

    async def remove(
        self, queue: bytes, tasks: Tasks, transaction: Callable[[], Awaitable[m.TxnResponse]], write: Write
    ) -> m.TxnResponse:
        """Run a transaction that reads an item and removes it. A prompt response outlasts the caller's deadline."""
        outcomes: list[m.TxnResponse | Exception] = []
        is_abandoned = False

        async def run() -> None:
            try:
                outcomes.append(response := await transaction())
            except trio.Cancelled:
                LOGGER.warning("`get` may have lost an item of the queue %r: the client was closed", queue)
                raise
            except Exception as error:  # noqa: BLE001 # raised in the caller
                outcomes.append(error)
                if meaning_of(error) is Meaning.UNKNOWN:  # a cancelled caller never sees it
                    LOGGER.warning("`get` may have lost an item of the queue %r: %r", queue, error)
            else:
                if is_abandoned and response.succeeded:
                    await _put_back(response.responses[0].response_range.kvs[0], write)
            finally:
                self._settle(done)

        await trio.lowlevel.checkpoint_if_cancelled()
        done = tasks.start_cleanup(run)
        try:
            await done.wait()
        except trio.Cancelled:
            self._expect(queue, done)
            await wait_cleanup(done)
            if not outcomes:
                raise
        finally:
            is_abandoned = not outcomes
        if not outcomes:
            raise Unavailable(Code.UNAVAILABLE, "this client was closed")
        if isinstance(outcomes[0], Exception):
            raise outcomes[0]
        return outcomes[0]

    def put_back(self, queue: bytes, tasks: Tasks, item: m.KeyValue, write: Write) -> None:
        """Start to return an item that was removed, but not delivered."""

        async def run() -> None:
            try:
                await _put_back(item, write)
            finally:
                self._settle(done)

        done = tasks.start_cleanup(run)
        self._expect(queue, done)

    def _expect(self, queue: bytes, done: trio.Event) -> None:
        if not done.is_set():
            self._pending[done] = queue

    def _settle(self, done: trio.Event) -> None:
        if self._pending.pop(done, None) is not None:
            self.count += 1


async def _put_back(item: m.KeyValue, write: Write) -> None:
    """The write is not repeated if it may have been applied: the item may have returned, and been delivered since."""
    try:
        await write(item.key, item.value)
    except (EtcdError, ClientClosed) as error:
        LOGGER.warning("a cancelled `get` may have lost the item %r: %r", item.key, error)
    except trio.Cancelled:
        LOGGER.warning("a cancelled `get` may have lost the item %r: the client was closed", item.key)
        raise
