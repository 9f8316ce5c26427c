"""Makes an `export` that fails before its first key look different from an export of no keys.

A pipe does not pass the exit status on, so the `import` that reads it would succeed.
"""

import sys
from contextlib import suppress
from typing import Final

import click

from trioetcd.cli.ctl.arguments import CtlCommand
from trioetcd.tools.keys.lines import UNFINISHED
from trioetcd.util.fatal_signals import if_killed

_HAS_OUTPUT: Final = "trioetcd.cli.has_output"


def mark_failure() -> None:
    """Write the line that `import` refuses, unless a person reads the output."""
    with suppress(OSError, ValueError):  # the output is closed, so nothing reads it
        if not sys.stdout.isatty():
            sys.stdout.buffer.write(UNFINISHED)
            sys.stdout.buffer.flush()


def note_output() -> None:
    """Record that the output has begun, and shows any later failure by itself."""
    click.get_current_context().meta[_HAS_OUTPUT] = True


class ExportCommand(CtlCommand):
    """Marks its standard output after a wrong flag, a failure to connect, or a signal."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        try:
            return super().parse_args(ctx, args)
        except click.UsageError:
            mark_failure()
            raise

    def invoke(self, ctx: click.Context) -> object:
        def mark_unless_shown() -> None:
            if not ctx.meta.get(_HAS_OUTPUT):
                mark_failure()

        if str(ctx.params["file"]) not in ("-", "/dev/stdout"):
            return super().invoke(ctx)
        try:
            with if_killed(mark_unless_shown):
                return super().invoke(ctx)
        except BaseException:
            mark_unless_shown()
            raise
