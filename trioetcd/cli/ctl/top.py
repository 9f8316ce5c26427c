"""`top`: the members at work, anew every second."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from typing import Final, NamedTuple

import click
import trio

from trioetcd.api import messages as m
from trioetcd.cli.ctl.arguments import command
from trioetcd.cli.ctl.command import Call, unbounded
from trioetcd.cli.ctl.endpoints import asked
from trioetcd.cli.ctl.member_metrics import UNREADABLE, Reading, rates, read_metrics
from trioetcd.cli.ctl.output.tables import human_bytes
from trioetcd.cli.ctl.output.terminal import escape_line
from trioetcd.cli.ctl.settings import Duration
from trioetcd.client import EtcdError

_HEAD: Final = (
    "MEMBER",
    "ROLE",
    "TERM",
    "ENTRY",
    "LAG",
    "PUT/s",
    "RANGE/s",
    "TXN/s",
    "WATCHERS",
    "SYNC p99",
    "SLOW/s",
    "CPU",
    "MEMORY",
    "DATABASE",
)
_ALTERNATE_SCREEN, _FORMER_SCREEN, _HOME, _CLEAR_LINE, _CLEAR_BELOW = (
    "\x1b[?1049h\x1b[?25l",
    "\x1b[?25h\x1b[?1049l",
    "\x1b[H",
    "\x1b[K",
    "\x1b[J",
)
_BOLD, _GREEN, _RED, _PLAIN = "\x1b[1m", "\x1b[32m", "\x1b[31m", "\x1b[0m"


class _Look(NamedTuple):
    """One member's status; `error` if it does not answer."""

    status: m.StatusResponse | None = None
    metrics: Reading | None = None
    error: str = ""


@command("top")
@click.option("--interval", type=Duration(), default="1s", show_default=True, help="How often to look.")
@click.option("--once", is_flag=True, help="Print one table, and end. So it is where the output is no terminal.")
@unbounded
async def top(call: Call, interval: float, *, once: bool) -> None:
    """Show every member at work: role, lag, rates, watchers, slow requests, memory. Ends with Ctrl+C.

    The rates are of the time between two looks. SLOW counts entries that took long to apply and reads that waited long.
    """
    once = once or not sys.stdout.isatty()
    members = (await call.client.member_list()).members
    names = {url: escape_line(one.name) or f"{one.ID:x}" for one in members for url in one.clientURLs}
    endpoints = await asked(call, cluster=True)
    before = await _look(call, endpoints)
    if not once:
        sys.stdout.write(_ALTERNATE_SCREEN)
    try:
        while True:
            await trio.sleep(interval)
            after = await _look(call, endpoints)
            lines = list(_lines({names[url]: (before[url], after[url]) for url in endpoints}, is_coloured=not once))
            if once:
                click.echo("\n".join(lines))
                return
            sys.stdout.write(_HOME + "".join(f"{line}{_CLEAR_LINE}\n" for line in lines) + _CLEAR_BELOW)
            sys.stdout.flush()
            before = after
    finally:
        if not once:
            sys.stdout.write(_FORMER_SCREEN)
            sys.stdout.flush()


async def _look(call: Call, endpoints: tuple[str, ...]) -> dict[str, _Look]:
    found: dict[str, _Look] = {}

    async def look(endpoint: str) -> None:
        try:
            metrics = await read_metrics(call.settings, endpoint)
            async with call.at(endpoint) as client:
                found[endpoint] = _Look(await client.status(), metrics)
        except (*UNREADABLE, EtcdError) as error:
            found[endpoint] = _Look(error=str(error) or "no answer in time")

    async with trio.open_nursery() as nursery:
        for endpoint in endpoints:
            nursery.start_soon(look, endpoint)
    return found


def _lines(members: dict[str, tuple[_Look, _Look]], *, is_coloured: bool) -> Iterator[str]:
    """The table: the head, a row for each member, and what is wrong with those that do not answer."""
    newest = max((one.status.raftIndex for _, one in members.values() if one.status is not None), default=0)
    rows = [_row(name, before, after, newest) for name, (before, after) in sorted(members.items())]
    widths = [max(map(len, column)) for column in zip(_HEAD, *rows, strict=True)]
    bold, plain = (_BOLD, _PLAIN) if is_coloured else ("", "")
    yield bold + "  ".join(map(str.rjust, _HEAD, widths)) + plain
    for row in rows:
        line = "  ".join(map(str.rjust, row, widths))
        colour = {"leader": _GREEN, "away": _RED}.get(row[1], "") if is_coloured else ""
        yield f"{colour}{line}{_PLAIN}" if colour else line
    for name, (_, after) in sorted(members.items()):
        if after.error:
            yield f"{name}: {escape_line(after.error)}"
        elif after.status is not None and after.status.errors:
            yield f"{name}: {escape_line(', '.join(after.status.errors))}"


def _row(name: str, before: _Look, after: _Look, newest: int) -> tuple[str, ...]:
    status, metrics = after.status, after.metrics
    if status is None or metrics is None:
        return name, "away", *[""] * (len(_HEAD) - 2)
    header = status.header or m.ResponseHeader()
    role = "learner" if status.isLearner else "leader" if status.leader == header.member_id else "follower"
    since = rates(before.metrics or metrics._replace(at=metrics.at - 1), metrics)
    quota = f" of {human_bytes(status.dbSizeQuota)}" if status.dbSizeQuota > 0 else ""
    return (
        name,
        role,
        str(status.raftTerm),
        str(status.raftIndex),
        str(newest - status.raftAppliedIndex),
        f"{since.puts:.0f}",
        f"{since.ranges:.0f}",
        f"{since.txns:.0f}",
        f"{metrics.values.get('etcd_debugging_mvcc_watcher_total', 0):.0f}",
        f"{since.sync_p99 * 1000:.0f} ms",
        f"{since.slow:.1f}",
        f"{since.cpu:.0%}",
        human_bytes(int(metrics.values.get("process_resident_memory_bytes", 0))),
        human_bytes(status.dbSize) + quota,
    )
