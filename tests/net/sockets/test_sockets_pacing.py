"""A lone callback runs immediately, and a burst is spread over event loop iterations in order."""

from functools import partial

from trioetcd.net.sockets.pacing import CALLS_PER_ITERATION, pace, wait_paced


async def test_only_the_start_of_a_burst_runs_immediately():
    called, count = [], 3 * CALLS_PER_ITERATION
    for number in range(count):
        pace(partial(called.append, number))
    assert len(called) == CALLS_PER_ITERATION
    await wait_paced()
    assert called == list(range(count))
    pace(partial(called.append, count))
    assert called[-1] == count
