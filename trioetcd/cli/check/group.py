"""The `check` command group."""

import click

from trioetcd.cli.check.datascale import datascale
from trioetcd.cli.check.perf import perf
from trioetcd.cli.ctl.settings import CtlGroup


class _CheckGroup(CtlGroup):
    """A group that also accepts a data directory in place of a subcommand."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Accept `--wal-dir` before the directory too."""
        length = 2 if args[:1] == ["--wal-dir"] else int(bool(args) and args[0].startswith("--wal-dir="))
        return super().parse_args(ctx, [*args[length:], *args[:length]])

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        if args[0] in self.commands:
            return super().resolve_command(ctx, args)
        from trioetcd.cli.files.stopped import check as check_files  # noqa: PLC0415 # keeps startup fast

        return "DIRECTORY", check_files, args


@click.group(cls=_CheckGroup)
def check() -> None:
    """Load-test a cluster, or verify a stopped member's files with `trioetcd check DIRECTORY`."""


check.add_command(perf)
check.add_command(datascale)
