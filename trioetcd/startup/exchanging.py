"""The steps of a start that exchange a member's files for others. `steps.py` has their order, and `restore/` the work.

These functions block, and raise `StartRefused` for every expected failure.
"""

from collections.abc import Callable
from pathlib import Path

from trioetcd.config import MemberConfig, StartRefused
from trioetcd.config.advice import advise, then
from trioetcd.log import Logger
from trioetcd.startup.files.ownership import PENDING, awaits_restore, how_to_cancel_restore, needs_conversion
from trioetcd.startup.restore.restore_progress import Progress, no_progress
from trioetcd.storage.disk.filesystem import FileSystem, how_to_grant_access


def complete_restore(
    config: MemberConfig, filesystem: FileSystem, log: Logger, *, progress: Progress = no_progress
) -> None:
    if not _holds(awaits_restore, filesystem, config.data_dir):
        return
    from trioetcd.startup.restore.errors import FAILURES, describe  # noqa: PLC0415 # rarely needed
    from trioetcd.startup.restore.pending_restore import restore_pending  # noqa: PLC0415 # rarely needed

    try:
        restore_pending(config, filesystem, log, progress=progress)
    except FAILURES as error:
        problem = advise(f"cannot restore the snapshot in {config.data_dir}: ", describe(error))
        if filesystem.exists(config.data_dir / PENDING):
            problem = advise(problem, then(". ", how_to_cancel_restore(config.data_dir)))
        raise StartRefused(problem) from error


def convert_in_place(
    config: MemberConfig, filesystem: FileSystem, log: Logger, *, progress: Progress = no_progress
) -> None:
    if not _holds(needs_conversion, filesystem, config.data_dir):
        return
    from trioetcd.startup.restore.errors import FAILURES, describe  # noqa: PLC0415 # rarely needed
    from trioetcd.startup.restore.in_place import convert  # noqa: PLC0415 # rarely needed

    try:
        convert(config, filesystem, log, progress=progress)
    except FAILURES as error:
        raise StartRefused(
            advise(f"cannot convert the etcd data directory {config.data_dir}: ", describe(error))
        ) from error


def _holds(condition: Callable[[FileSystem, Path], bool], filesystem: FileSystem, data_dir: Path) -> bool:
    try:
        return condition(filesystem, data_dir)
    except OSError as error:
        hint = f"; {how_to_grant_access()}" if isinstance(error, PermissionError) else ""
        raise StartRefused(f"cannot read --data-dir {data_dir}: {error.strerror}{hint}") from error
