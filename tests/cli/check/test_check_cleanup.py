"""The cleanup after `check perf` and `check datascale`, on a cluster that is slow to do it."""

import pytest
import trio

from tests.cli.virtual_commands import open_world
from trioetcd.api import messages as m
from trioetcd.cli.check import perf
from trioetcd.client.transport.channel import Channel


@pytest.fixture
def run_check(monkeypatch):
    """Return the result and the types of the finished requests. Requests of the type `slow` take 70 s."""

    async def run(slow):
        send, finished = Channel.call, []

        async def call(channel, request, *arguments, **options):
            await trio.sleep(70 if isinstance(request, slow) else 0)
            response = await send(channel, request, *arguments, **options)
            finished.append(type(request))
            return response

        monkeypatch.setattr(perf, "_SECONDS", 1)
        monkeypatch.setattr(perf, "_LOADS", {"s": perf._Load(2, 1)})
        monkeypatch.setattr(Channel, "call", call)
        async with open_world() as world:
            return await world.run("check perf --auto-compact --auto-defrag"), finished

    return run


async def test_a_slow_compaction_does_not_skip_the_defragmentation(autojump_clock, run_check):
    result, finished = await run_check(m.CompactionRequest)
    assert (result.exit_code, finished.count(m.DefragmentRequest)) == (0, 3), result.output


async def test_a_deletion_without_a_response_is_reported(autojump_clock, run_check):
    result, _ = await run_check(m.DeleteRangeRequest)
    assert (result.exit_code, "the test's keys may remain" in result.stderr) == (1, True), result.output
