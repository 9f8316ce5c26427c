"""Shows the progress and the errors of the start that completes `trioetcd restore`."""

import click

from trioetcd.cli.files.errors import explained
from trioetcd.cli.files.etcd_files import progress_bar
from trioetcd.config import MemberConfig, StartRefused
from trioetcd.config.advice import advise
from trioetcd.log import Logger
from trioetcd.startup.files.ownership import PENDING, how_to_cancel_restore
from trioetcd.startup.restore.pending_restore import restore_pending
from trioetcd.storage.disk.filesystem import FileSystem


def complete_restore(config: MemberConfig, filesystem: FileSystem, log: Logger) -> None:
    """Raises `StartRefused` for every expected failure."""
    try:
        with explained():
            restore_pending(config, filesystem, log, progress=progress_bar)
    except click.ClickException as error:
        problem = advise("cannot restore the snapshot in {path}: {cause}", path=config.data_dir, cause=error.message)
        if filesystem.exists(config.data_dir / PENDING):
            problem = advise("{problem}[. ]{cancel}", problem=problem, cancel=how_to_cancel_restore(config.data_dir))
        raise StartRefused(problem) from error
