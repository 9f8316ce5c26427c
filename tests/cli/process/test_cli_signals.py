import signal
from functools import partial
from signal import SIGINT, SIGTERM
from unittest.mock import Mock

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from trioetcd.cli.process.signals import stop_on_signals
from trioetcd.log import null_logger
from trioetcd.util import stop_requests


@pytest.fixture
def send(monkeypatch):
    async def send(number: int, *, at: float) -> None:
        monkeypatch.setattr(stop_requests, "monotonic", lambda: at)
        signal.raise_signal(number)
        delivered = trio.Event()
        trio.lowlevel.current_trio_token().run_sync_soon(delivered.set)
        await delivered.wait()
        await wait_all_tasks_blocked()

    return send


@pytest.fixture(autouse=True)
def default_action():
    previous = signal.signal(SIGTERM, action := Mock())
    yield action
    signal.signal(SIGTERM, previous)


@pytest.mark.parametrize(
    ("first", "later", "codes"),
    [
        (SIGTERM, {0: SIGTERM, 0.9: SIGTERM}, []),
        (SIGTERM, {0.9: SIGTERM, 1: SIGTERM}, [128 + SIGTERM]),
        (SIGTERM, {0: SIGINT}, [128 + SIGINT]),
        (SIGINT, {0: SIGINT}, [128 + SIGINT]),
        (SIGINT, {0: SIGTERM}, [128 + SIGTERM]),
    ],
)
async def test_a_second_signal_exits_immediately_unless_it_is_a_repeated_sigterm(send, first, later, codes):
    stop, ended = Mock(), []
    async with trio.open_nursery() as nursery:
        await nursery.start(partial(stop_on_signals, stop, log=null_logger(), end_process=ended.append))
        await send(first, at=0)
        assert (stop.call_count, ended) == (1, [])
        for seconds, number in later.items():
            await send(number, at=seconds)
        nursery.cancel_scope.cancel()
    assert (stop.call_count, ended) == (1, codes)


async def test_a_repeat_is_ignored_for_a_second_even_if_nothing_listens_any_longer(send, default_action):
    for _ in range(2):  # a later command in this process has its own first signal
        with stop_requests.open_stop_requests(), stop_requests.open_stop_requests() as signals:
            await send(SIGTERM, at=0)
            assert await anext(signals) == SIGTERM
    await send(SIGTERM, at=0.9)
    default_action.assert_not_called()
    await send(SIGTERM, at=1)
    default_action.assert_called_once()


async def test_the_handler_is_restored_if_no_signal_arrived(default_action):
    with stop_requests.open_stop_requests():
        assert signal.getsignal(SIGTERM) is not default_action
    assert signal.getsignal(SIGTERM) is default_action
