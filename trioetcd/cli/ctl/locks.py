"""The `lock` and `elect` commands."""

import os
import sys
from collections.abc import Awaitable, Callable
from functools import partial

import click
import trio

from trioetcd.api import messages as m
from trioetcd.cli.ctl.arguments import command
from trioetcd.cli.ctl.command import Invocation, printing
from trioetcd.cli.ctl.exits import Exit, Refusal, bad_arguments
from trioetcd.cli.ctl.seconds import Seconds
from trioetcd.client import LeaseLost, LockTimeout
from trioetcd.client.blocks import background
from trioetcd.tools.processes.locked_command import run_locked
from trioetcd.util.stop_requests import open_stop_requests

_SESSION_TTL_SECONDS = 60
"""The default of etcd's Go client, which etcdctl uses for elections and for a --ttl that is not positive."""


async def _until_signal(hold: Callable[[], Awaitable[None]]) -> None:
    """Run `hold`, and cancel it on SIGINT or SIGTERM so that it releases its lease."""
    async with background() as nursery:

        async def listen() -> None:
            with open_stop_requests() as signals:
                await anext(signals)
                nursery.cancel_scope.cancel()

        nursery.start_soon(listen)
        await hold()


@command(needs="lock takes a lock name argument and an optional command to execute", before_command=1)
@click.option(
    "--ttl",
    type=Seconds(),
    default=10,
    show_default=True,
    help="Seconds until the lock expires if this process dies.",
)
@click.option(
    "--wait",
    type=Seconds(is_whole=False),
    help="Give up after this time, such as 30s, or 0 not to wait. The default is no limit.",
)
@click.option(
    "--limit", type=click.IntRange(min=1), metavar="N", help="Take one of N slots of a semaphore, instead of the lock."
)
@click.argument("name")
@click.argument("command", nargs=-1, type=click.UNPROCESSED)
@printing
async def lock(
    call: Invocation, name: str, command: tuple[str, ...], ttl: int, wait: float | None, limit: int | None
) -> None:
    """Hold the lock NAME until interrupted, or while COMMAND runs.

    COMMAND runs with ETCD_LOCK_KEY and ETCD_LOCK_REV in its environment, and its exit code is passed through. A signal
    is passed on to all its processes, and the lock is kept until they have exited. If `lock` is killed, they get
    SIGTERM, and SIGKILL after 5 seconds or a third of --ttl, whichever is shorter. If the lock's lease is lost, they
    get SIGTERM, and SIGKILL after 5 seconds.

    `lock` cannot signal another user's processes, as under sudo. Outside Linux, it misses a process whose parent has
    exited, and on Windows, killing `lock` stops nothing. If COMMAND exits by itself, its daemons keep running.

    Put flags before COMMAND. If COMMAND has a flag that `lock` has too, such as --user, put -- before COMMAND.

    If the lock is still held after --wait, COMMAND does not run, and the exit code is 75.

    With --limit, up to N commands run at a time. They overlap, so there is no ETCD_LOCK_REV to fence their writes.

    --wait does not limit how long COMMAND runs. If the cluster does not respond, the exit code is 1, up to about seven
    seconds after that limit.

    COMMAND's standard input is empty, but it can read /dev/tty. Ctrl-C reaches its processes directly, so only those
    that ignore it or have left the process group also get SIGTERM.

    Interrupting COMMAND gives exit code 5. The exception is a SIGTERM to the whole process group, which a script sends
    itself with `kill 0`. That gives COMMAND's own code, which is 143 if the signal killed it. A COMMAND that has left
    the group, as `timeout` does, still gives 5.
    """
    call.lift_timeout()
    make = call.client.lock if limit is None else partial(call.client.semaphore, limit=limit)
    named = make(os.fsencode(name), ttl=ttl if ttl > 0 else _SESSION_TTL_SECONDS, timeout=wait)
    exit_code: int | None = None

    async def hold() -> None:
        nonlocal exit_code
        async with named as held:
            if command:
                exit_code = await run_locked(command, held, os.environ)
            else:
                exit_code = 0
                found = await call.client.get(held.key)
                for pair in found.kvs:
                    pair.value = b""  # scripts expect etcdctl's output, whose locks have no owner
                call.display.show(found)
                await trio.sleep_forever()

    try:
        await _until_signal(hold)
    except LeaseLost:
        raise Refusal("session expired") from None
    except LockTimeout:
        held = f"the lock {name} is held by another client" if limit is None else f"the semaphore {name} is full"
        raise Refusal(f"{held} (--wait {wait:g}s)", Exit.LOCK_HELD) from None
    if exit_code is None:
        raise Refusal("interrupted", Exit.INTERRUPTED)
    sys.exit(exit_code)


@command(needs="elect takes one election name argument and an optional proposal argument")
@click.argument("name")
@click.argument("proposal", required=False)
@click.option("-l", "--listen", is_flag=True, help="Print each new leader instead of campaigning.")
@printing
async def elect(call: Invocation, name: str, proposal: str | None, *, listen: bool) -> None:
    """Campaign in the election NAME with the value PROPOSAL until interrupted, or observe it with --listen."""
    call.lift_timeout()
    if proposal is None and not listen:
        raise bad_arguments("no proposal argument but -l not set")
    if proposal is not None and listen:
        raise bad_arguments("proposal given but -l is set")
    election = call.client.election(os.fsencode(name))

    async def observe() -> None:
        async with election.observe() as leaders:
            async for leader in leaders:
                call.display.show(m.RangeResponse(header=leaders.header, kvs=[leader]))

    elected = trio.Event()

    async def lead() -> None:
        async with election.campaign(os.fsencode(proposal or ""), ttl=_SESSION_TTL_SECONDS) as leadership:
            elected.set()
            call.display.show(await call.client.get(leadership.key))
            await trio.sleep_forever()

    try:
        await _until_signal(observe if listen else lead)
    except LeaseLost:
        raise Refusal("elect: session expired") from None
    if not listen and not elected.is_set():
        raise Refusal("interrupted", Exit.INTERRUPTED)
