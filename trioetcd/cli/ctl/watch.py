"""The `watch` command."""

import os
from collections.abc import Sequence
from subprocess import CalledProcessError
from typing import Any, Final

import click
import trio

from trioetcd.api import messages as m
from trioetcd.api.go_compat.text import quote
from trioetcd.cli.ctl.arguments import CtlCommand, Unreadable
from trioetcd.cli.ctl.command import Invocation, printing
from trioetcd.cli.ctl.exits import Exit, Refusal, bad_arguments
from trioetcd.cli.ctl.key_completion import complete_key
from trioetcd.cli.ctl.stdin import read_line
from trioetcd.cli.ctl.txn_text import split
from trioetcd.client import Compacted, EtcdError, RolledBack, prefix_end
from trioetcd.util.terminal import escape_text

_KEY_VARIABLE: Final = "ETCDCTL_WATCH_KEY"
_END_VARIABLE: Final = "ETCDCTL_WATCH_RANGE_END"


class WatchCommand(CtlCommand):
    """A command that stores the words after `--` in `ctx.meta["command"]`."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if "--" in args:
            place = args.index("--")
            args, words = args[:place], args[place + 1 :]
            if not words:
                message = "bad number of arguments (found separator --, but no commands)"
                raise Unreadable(message, Exit.BAD_ARGUMENTS)
            ctx.meta["command"] = words
        return super().parse_args(ctx, args)


@click.command(cls=WatchCommand, ignores_more=True)
@click.argument("key", required=False, shell_complete=complete_key)
@click.argument("range_end", required=False)
@click.option("--prefix", is_flag=True, help="Select all keys that start with KEY.")
@click.option("--rev", type=int, default=0, help="Start watching at this revision.")
@click.option("--prev-kv", is_flag=True, help="Also print the previous key-value pair of each event.")
@click.option("--progress-notify", is_flag=True, help="Print periodic progress notifications.")
@click.option("-i", "--interactive", is_flag=True, help="Read `watch [OPTIONS] KEY` lines from standard input.")
@printing
async def watch(call: Invocation, key: str | None, range_end: str | None, **options: Any) -> None:
    """Print the events of KEY, or of the keys from KEY up to RANGE_END: `watch KEY [RANGE_END] [-- COMMAND ...]`.

    COMMAND is run for each event, with ETCD_WATCH_REVISION, ETCD_WATCH_EVENT_TYPE, ETCD_WATCH_KEY and ETCD_WATCH_VALUE
    in its environment.
    """
    call.lift_timeout()
    command = click.get_current_context().meta.get("command", [])
    if options.pop("interactive"):
        await _read_watches(call)
    else:
        await _print_events(call, _watched_range(key, range_end, prefix=options["prefix"]), command, options)
    raise Refusal("watch is canceled by the server", Exit.INTERRUPTED)


async def _read_watches(call: Invocation) -> None:
    """Return once the input has ended and the server has canceled every watch."""
    has_watched = False
    async with trio.open_nursery() as nursery:
        while line := await trio.to_thread.run_sync(read_line, abandon_on_cancel=True):
            try:
                words = split(line)
                if words[:1] != ["watch"]:
                    click.echo(f"Invalid command {line.strip()} (only support watch)", err=True)
                    continue
                with watch.make_context("watch", words[1:], help_option_names=[]) as context:
                    given, command = dict(context.params), context.meta.get("command", [])
                keys = _watched_range(given["key"], given["range_end"], prefix=given["prefix"])
            except (click.UsageError, Refusal) as error:
                click.echo(f"Invalid command {line.strip()} ({error})", err=True)
                continue
            options = {name: given[name] for name in ("rev", "prev_kv", "progress_notify")}
            nursery.start_soon(_print_events, call, keys, command, options)
            has_watched = True
    if not has_watched:
        raise Refusal("the input ended without a valid watch command", Exit.INVALID_INPUT)


def _watched_range(key: str | None, range_end: str | None, *, prefix: bool) -> tuple[bytes, bytes]:
    key, range_end = _from_environment(key, range_end)
    start, end = os.fsencode(key), os.fsencode(range_end or "")
    if prefix and end:
        raise bad_arguments("`range_end` and `--prefix` are mutually exclusive")
    return (start or b"\0", prefix_end(start)) if prefix else (start, end)


async def _print_events(
    call: Invocation, keys: tuple[bytes, bytes], command: Sequence[str], options: dict[str, Any]
) -> None:
    """Return when the server cancels the watch."""
    key, range_end = keys
    events = None
    try:
        async with call.client.watch(
            key,
            range_end=range_end or None,
            start_revision=options["rev"],
            prev_kv=options["prev_kv"],
            progress_notify=options["progress_notify"],
        ) as events:
            while True:
                response = await events.next_response()
                if not response.events and call.display.is_simple:
                    call.display.line(f"progress notify: {_revision(response)}")
                call.display.show(response)
                for event in response.events:
                    await _run(command, event, _revision(response))
    except EtcdError as error:
        click.echo(f"watch was canceled ({escape_text(error.message)})", err=True)
        if call.display.write_out == "json":
            last = m.WatchResponse(canceled=True)  # etcdctl has a header only for a compaction, and never a reason
            if events is not None and isinstance(error, Compacted) and not isinstance(error, RolledBack):
                last.header, last.compact_revision = events.header, error.revision
            call.display.show(last)


async def _run(command: Sequence[str], event: m.Event, revision: int) -> None:
    if not command:
        return
    environment = os.environ | {
        "ETCD_WATCH_REVISION": str(revision),
        "ETCD_WATCH_EVENT_TYPE": f'"{m.EventType(event.type).name}"',
        "ETCD_WATCH_KEY": quote(event.key),
        "ETCD_WATCH_VALUE": quote(event.value),
    }
    try:
        await trio.run_process([*command], env=environment, close_fds=False)
    except CalledProcessError as error:
        raise Refusal(f"command {' '.join(command)} failed: exit status {error.returncode}") from error
    except OSError as error:
        raise Refusal(f"command {' '.join(command)} failed: {error}") from error


def _revision(response: m.WatchResponse) -> int:
    return response.header.revision if response.header is not None else 0


def _from_environment(key: str | None, range_end: str | None) -> tuple[str, str | None]:
    """Return the key and range end from the arguments or the `ETCDCTL_WATCH_*` variables."""
    variable, end = os.environ.get(_KEY_VARIABLE), os.environ.get(_END_VARIABLE)
    if variable and key is not None:
        raise bad_arguments(f"bad number of arguments (found conflicting environment key): {_KEY_VARIABLE} and KEY")
    if end and not variable:
        raise bad_arguments(f"{_KEY_VARIABLE} is empty but got {_END_VARIABLE}={end!r}")
    if variable:
        return variable, end or None
    if key is None:
        raise bad_arguments("bad number of arguments: watch needs a key")
    return key, range_end
