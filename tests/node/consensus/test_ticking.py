"""Raft ticks and the first election."""

import pytest
import trio
from trio.testing import MockClock

from trioetcd.log import null_logger
from trioetcd.node.consensus.ticking import advance_first_election, tick_loop


async def test_ticks_are_periodic_and_missed_ticks_are_skipped(nursery: trio.Nursery, mock_clock: MockClock) -> None:
    ticks: list[float] = []
    late: list[None] = []
    started = trio.current_time()

    async def run(task_status: trio.TaskStatus[None]) -> None:
        await tick_loop(
            tick=lambda: ticks.append(round(trio.current_time() - started, 6)),
            tick_seconds=0.1,
            note_late=lambda: late.append(None),
            log=null_logger(),
            task_status=task_status,
        )

    await nursery.start(run)
    for jump in (0.1, 0.1, 1.0, 0.1):
        mock_clock.jump(jump)
        await trio.testing.wait_all_tasks_blocked()
    assert ticks == [0.1, 0.2, 1.2, 1.3]
    assert len(late) == 1


@pytest.mark.parametrize(
    ("enabled", "peers", "active", "done"),
    [
        (True, 0, 0, ["campaign"]),
        (True, 2, 2, ["tick"] * 8),
        (True, 2, 1, []),
        (False, 0, 0, []),
        (False, 2, 2, []),
    ],
)
async def test_the_first_election_starts_early_only_if_enabled_and_enough_peers_are_connected(
    autojump_clock: MockClock, enabled: bool, peers: int, active: int, done: list[str]
) -> None:
    called: list[str] = []
    await advance_first_election(
        tick=lambda: called.append("tick"),
        campaign=lambda: called.append("campaign"),
        election_ticks=10,
        is_only_member=lambda: peers == 0,
        active_peers=lambda: active,
        enabled=enabled,
    )
    assert called == done
