"""Options and help of `trioetcd restore`."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import click

from trioetcd.cli.options import ServeCommand, given_flags
from trioetcd.cli.snapshot_argument import SnapshotFile


@click.command(cls=ServeCommand)
@click.argument("file", type=SnapshotFile())
def restore(file: Path, **parameters: Any) -> None:
    """Make a stopped member restore the snapshot FILE when it next starts.

    Run this for every member, and then start each with its usual command. The member restores FILE with its own
    settings, and keeps its former data in DATA-DIR/before-restore.

    Only the data directory matters here. It is found as by `serve`: from a flag, a variable or --config-file.
    """
    from trioetcd.cli.files.pending_restore import hand_over  # noqa: PLC0415 # keeps --help fast

    hand_over(file, given_flags(parameters))
