"""Shows the progress and the errors of the conversion that `trioetcd serve` starts on etcd's data directory."""

import click

from trioetcd.cli.files.errors import explained
from trioetcd.cli.files.etcd_files import progress_bar
from trioetcd.config import MemberConfig, StartRefused
from trioetcd.config.advice import advise
from trioetcd.log import Logger
from trioetcd.startup.restore.in_place import convert
from trioetcd.storage.disk.filesystem import FileSystem


def convert_in_place(config: MemberConfig, filesystem: FileSystem, log: Logger) -> None:
    """Raises `StartRefused` for every expected failure."""
    try:
        with explained():
            convert(config, filesystem, log, progress=progress_bar)
    except click.ClickException as error:
        raise StartRefused(
            advise("cannot convert the etcd data directory {path}: {cause}", path=config.data_dir, cause=error.message)
        ) from error
