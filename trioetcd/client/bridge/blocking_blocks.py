"""The caller's side of the blocking client's blocks: entering, leaving, and giving up at any point in between."""

from abc import abstractmethod
from collections.abc import Callable, Generator
from types import TracebackType
from typing import Any, NoReturn

from trioetcd.client.bridge.facade import BaseRunner, BlockRecord, Facade
from trioetcd.client.bridge.thread import Hold
from trioetcd.client.statements import GeneratorBlock, if_cut_short, tracked_exit


class Waiter(BaseRunner):
    """The waits of a block, which the blocking runner limits by its timeout."""

    @abstractmethod
    def enter(self, hold: Hold[Any]) -> None:
        """Enter a context. If this raises, the caller must still leave the block."""

    @abstractmethod
    def exit_seconds(self, hold: Hold[Any], error: BaseException | None) -> float | None:
        """Return how long to wait for the exit of a hold whose block ended with `error`."""

    @abstractmethod
    def wait_exited(self, hold: Hold[Any], seconds: float | None) -> bool:
        """Return False on timeout."""

    @abstractmethod
    def raise_cancelled(self) -> NoReturn:
        """Raise the error of an interrupted outer block, or else TimeoutError."""


class HoldBlock[T]:
    """A block that enters and leaves a hold."""

    def __init__(self, runner: Waiter, hold: Hold[T], *, commits: bool = False) -> None:
        """After the runner's timeout, the exit continues in the background. That is an error if it `commits`."""
        self._runner = runner
        self.hold = hold
        self._commits = commits
        self._record = BlockRecord()
        self._has_failed: bool | None = None  # fixed by the first request to exit

    def __enter__(self) -> Hold[T]:
        if_cut_short(self, self.abandon)
        self.hold.caller = self._runner.actor()
        try:
            self._runner.enter(self.hold)
            self._runner.note_inside(self.hold, self._record)
        except BaseException as error:
            self._exit(error)
            raise
        return self.hold

    @tracked_exit
    def __exit__(
        self, _kind: type[BaseException] | None, error: BaseException | None, _traceback: TracebackType | None
    ) -> None:
        if error is not None:
            self._exit(error)
            return
        try:
            self._check_outer_blocks()
        except BaseException as outer:
            self._exit(outer)
            raise
        self.leave()

    def leave(self) -> None:
        """Exit the context, and raise its error."""
        if self._exit(None):
            self.hold.result.get()
        elif not self.hold.thread.is_gone:
            self.hold.raise_if_lost()
            if self._commits:
                self._runner.raise_cancelled()

    def cancel(self) -> None:
        """Like `abandon`, but wait briefly."""
        self._exit(TimeoutError())

    def abandon(self) -> None:
        """Let the context exit in the background. This is valid at any stage, and any number of times."""
        self._request_exit(has_failed=True)

    def _check_outer_blocks(self) -> None:
        self._record.end()
        if not self.hold.thread.is_gone:
            self._runner.check_blocks()

    def _exit(self, error: BaseException | None) -> bool:
        """Return True if the context has exited in time."""
        seconds = self._runner.exit_seconds(self.hold, error)
        return self._request_exit(has_failed=error is not None) and self._runner.wait_exited(self.hold, seconds)

    def _request_exit(self, *, has_failed: bool) -> bool:
        """Return True if the caller may wait for the exit."""
        self._record.end()
        if self.hold.thread.is_gone:
            return False  # after a fork, the lock or lease belongs to the parent process
        if self._has_failed is None:
            self._has_failed = has_failed
        if not self.hold.result.is_done:
            self.hold.leave(has_failed=self._has_failed)
        return not self.hold.thread.is_current


class FacadeBlock[R](GeneratorBlock[R]):
    """A block that yields a facade, and lives as long as it.

    Otherwise `client.mirror(...).__enter__()` would drop the generator, which exits its block.
    """

    def __init__(
        self, make_block: Callable[[], HoldBlock[Any]], stay: Callable[[HoldBlock[Any]], Generator[R]]
    ) -> None:
        blocks: list[HoldBlock[Any]] = []  # a list, so that the generator does not refer back to this object

        def run() -> Generator[R]:
            blocks.append(make_block())
            yield from stay(blocks[0])

        super().__init__(run())
        self._blocks = blocks

    def __enter__(self) -> R:
        value = super().__enter__()
        if isinstance(value, Facade):
            value._pinned = self._context  # noqa: SLF001 # the runner's own facade
        return value

    def _abandon(self) -> None:
        for block in self._blocks:
            block.abandon()
        super()._abandon()
