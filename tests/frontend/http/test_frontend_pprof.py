"""`--enable-pprof` profiles the event loop in a format that `go tool pprof` can read."""

import gzip
import signal
from collections import Counter
from pathlib import Path

import pytest
import trio
import trio.lowlevel

from tests.harness.tiers import require
from trioetcd.frontend import Cors
from trioetcd.frontend.http.pprof import encode_profile, pprof_rows
from trioetcd.node.diagnostics.profiling import CodeLocation, ProfilerBusy
from trioetcd.production.profiler import Profiler


async def busy_with_one_thing() -> None:
    while True:
        sum(number * number for number in range(1000))
        await trio.lowlevel.checkpoint()


async def sample_a_busy_task() -> Counter[tuple[CodeLocation, ...]]:
    """Samples follow CPU time, so a busy machine needs longer for the same number."""
    stacks: Counter[tuple[CodeLocation, ...]] = Counter()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(busy_with_one_thing)
        while stacks.total() < 25:
            stacks += await Profiler().sample(0.3)
        nursery.cancel_scope.cancel()
    return stacks


async def test_profile_stacks_are_sampled_from_the_event_loop() -> None:
    before = signal.getsignal(signal.SIGPROF)
    stacks = await sample_a_busy_task()
    assert signal.getsignal(signal.SIGPROF) is before
    assert signal.getitimer(signal.ITIMER_PROF) == (0.0, 0.0)
    here = [count for stack, count in stacks.items() if any("busy_with_one_thing" in place.function for place in stack)]
    assert sum(here) > sum(stacks.values()) / 2


async def test_go_tool_pprof_reads_the_profile(tmp_path: Path) -> None:
    go = require("go")
    stacks = await sample_a_busy_task()
    file = tmp_path / "profile"
    file.write_bytes(encode_profile(stacks, seconds=1))
    report = await trio.run_process([go, "tool", "pprof", "-top", "-cum", file], capture_stdout=True)
    assert b"busy_with_one_thing" in report.stdout


async def test_only_one_profile_runs_at_a_time() -> None:
    profiler = Profiler()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(profiler.sample, 0.05)
        await trio.testing.wait_all_tasks_blocked()
        with pytest.raises(ProfilerBusy):
            await profiler.sample(1)
    await profiler.sample(0.01)


async def test_pprof_pages_are_served(autojump_clock, serve) -> None:
    asked: list[float] = []

    async def sample(seconds: float) -> dict[tuple[CodeLocation, ...], int]:
        asked.append(seconds)
        if seconds == 7:
            raise ProfilerBusy
        return {(CodeLocation("f", "f.py", 2, 1),): 3}

    rows = pprof_rows(sample=sample, command_line=("trioetcd", "serve"), cors=Cors())
    async with serve(more=rows) as server:
        answers = [
            await server.client().request("GET", f"/debug/pprof/{path}")
            for path in ("", "cmdline", "profile", "profile?seconds=7", "profile?seconds=0", "profile?seconds=601")
        ]
    assert [answer.status for answer in answers] == [200, 200, 200, 500, 400, 400]
    assert answers[1].body == b"trioetcd\0serve"
    assert b"f.py" in gzip.decompress(answers[2].body)
    assert asked == [30, 7]
