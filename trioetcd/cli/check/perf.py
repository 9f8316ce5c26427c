"""The `check perf` command, which tests write throughput and latency."""

import statistics
import sys
from collections import Counter
from random import Random
from typing import Final, NamedTuple

import click
import trio

from trioetcd.cli.check.load import LOAD, LOAD_NAMES, clean_up, refuse_used_prefix
from trioetcd.cli.ctl.arguments import command
from trioetcd.cli.ctl.command import Invocation, unbounded
from trioetcd.cli.ctl.exits import Exit
from trioetcd.cli.ctl.progress import StatusLine
from trioetcd.client import EtcdError
from trioetcd.util.terminal import escape_line

_SECONDS: Final = 60
_KEY_BYTES: Final = 256
_VALUE: Final = bytes(1024)
_SLOWEST_SECONDS_MAX: Final = 0.5
_DEVIATION_SECONDS_MAX: Final = 0.1


class _Load(NamedTuple):
    puts_per_second: int
    clients: int


_LOADS: Final = {"s": _Load(150, 50), "m": _Load(1000, 200), "l": _Load(8000, 500), "xl": _Load(15000, 1000)}


@command(ignores_more=True)
@click.option("--load", type=LOAD, default="s", show_default=True, help="Workload size.")
@click.option("--prefix", default="/etcdctl-check-perf/", show_default=True, help="Prefix of the test keys.")
@click.option("--auto-compact", is_flag=True, help="Compact the history after the test.")
@click.option("--auto-defrag", is_flag=True, help="Defragment after the test.")
@unbounded
async def perf(call: Invocation, load: str, prefix: str, *, auto_compact: bool, auto_defrag: bool) -> None:
    """Check that the cluster sustains a steady write load.

    The test takes one minute. Its keys are deleted afterwards.
    """
    call.lift_timeout()
    await refuse_used_prefix(call, prefix)
    writer = _Writer(call, prefix, _LOADS[LOAD_NAMES[load]])
    try:
        seconds = await writer.run()
    finally:
        await clean_up(call, prefix, compacts=auto_compact, defragments=auto_defrag)
    if not writer.report(seconds):
        click.echo("FAIL")
        sys.exit(Exit.ERROR)
    click.echo("PASS")


class _Writer:
    """Sends puts at a fixed rate with bounded concurrency."""

    def __init__(self, call: Invocation, prefix: str, load: _Load) -> None:
        self._client = call.client
        self._prefix = prefix.encode()
        self._load = load
        self._random = Random()  # noqa: S311 # only for test keys
        self._durations: list[float] = []
        self._errors: Counter[str] = Counter()

    async def run(self) -> float:
        """Run the workload and return the elapsed seconds."""
        started = trio.current_time()
        free = trio.Semaphore(self._load.clients)
        progress = StatusLine()
        async with trio.open_nursery() as nursery:
            for number in range(_SECONDS * self._load.puts_per_second):
                await trio.sleep_until(started + number / self._load.puts_per_second)
                if trio.current_time() > started + _SECONDS:
                    break
                await free.acquire()
                nursery.start_soon(self._put, free)
                progress.update(f"{number // self._load.puts_per_second} of {_SECONDS} s")
        progress.clear()
        return trio.current_time() - started

    async def _put(self, free: trio.Semaphore) -> None:
        started = trio.current_time()
        try:
            await self._client.put(self._prefix + self._random.randbytes(_KEY_BYTES), _VALUE)
            self._durations.append(trio.current_time() - started)
        except EtcdError as error:
            self._errors[error.message] += 1
        finally:
            free.release()

    def report(self, seconds: float) -> bool:
        """Print the results, and return True if the cluster passed."""
        rate = int(len(self._durations) / seconds) + 1
        slowest = max(self._durations, default=float("inf"))
        deviation = statistics.pstdev(self._durations) if self._durations else float("inf")
        keeps_up = rate / self._load.puts_per_second > 0.9
        is_even, is_quick = deviation <= _DEVIATION_SECONDS_MAX, slowest <= _SLOWEST_SECONDS_MAX
        for message, count in self._errors.items():
            click.echo(f"FAIL: ERROR({escape_line(message)}) -> {count}")
        click.echo(f"PASS: Throughput is {rate} writes/s" if keeps_up else f"FAIL: Throughput too low: {rate} writes/s")
        click.echo(
            f"PASS: Slowest request took {slowest:f}s" if is_quick else f"Slowest request took too long: {slowest:f}s"
        )
        click.echo(f"PASS: Stddev is {deviation:f}s" if is_even else f"Stddev too high: {deviation:f}s")
        return keeps_up and is_quick and is_even and not self._errors
