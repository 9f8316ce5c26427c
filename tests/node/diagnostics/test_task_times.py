"""Scanning all tasks, of which there are thousands when thousands of clients are connected."""

import weakref

import pytest
import trio
from trio.testing import MockClock

from trioetcd.node.diagnostics import task_tree
from trioetcd.scheduling.slicing import run_to_completion

TASKS = 100
A_TURN = 10


class Living(trio.abc.Instrument):
    """Records the largest number of tasks freed in one event loop iteration."""

    def __init__(self, tasks: list[weakref.ref[trio.lowlevel.Task]]) -> None:
        self._tasks = tasks
        self._before = len(tasks)
        self.most_freed = 0

    @property
    def count(self) -> int:
        return sum(task() is not None for task in self._tasks)

    def before_io_wait(self, timeout: float) -> None:
        count = self.count
        self.most_freed, self._before = max(self.most_freed, self._before - count), count


async def test_the_task_scanner_frees_a_bounded_number_of_finished_tasks_per_loop_iteration(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: MockClock
) -> None:
    monkeypatch.setattr(task_tree, "TASKS_PER_SLICE", A_TURN)
    async with trio.open_nursery() as nursery:
        await nursery.start(task_tree.TaskTimes().run)
        async with trio.open_nursery() as connections:
            for _ in range(TASKS):
                connections.start_soon(trio.sleep_forever)
            await trio.sleep(2 * task_tree.POLL_SECONDS)
            tasks = [weakref.ref(task) for task in connections.child_tasks]
            connections.cancel_scope.cancel()
        living = Living(tasks)
        assert living.count == TASKS
        trio.lowlevel.add_instrument(living)
        await trio.sleep(2 * task_tree.POLL_SECONDS)
        trio.lowlevel.remove_instrument(living)
        assert living.count == 0
        assert living.most_freed <= A_TURN
        nursery.cancel_scope.cancel()


async def test_tasks_that_exit_between_slices_are_left_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(task_tree, "_LINES_PER_SLICE", 1)
    async with trio.open_nursery() as nursery:
        for _ in range(3):
            nursery.start_soon(trio.sleep_forever, name="sleeper")
        others = task_tree.render(as_json=False).split(b"sleeper")[0].count(b"\n")
        slices = task_tree.render_in_slices(as_json=False)
        for _ in range(others + 1):
            next(slices)
        nursery.cancel_scope.cancel()
    assert run_to_completion(slices).count(b"sleeper") == 1
