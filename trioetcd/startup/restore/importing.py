"""Creates a new data directory from etcd's database and WAL, or from an engine stream."""

import re
import shutil
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Final

from trioetcd.config import MemberConfig
from trioetcd.config.layout import MEMBER
from trioetcd.log import Logger
from trioetcd.startup.files.ownership import ETCD_GUARD, OWNER_FILE, RESTORING, UNFINISHED_OWNER_FILE
from trioetcd.startup.restore.restore import Identity, restore
from trioetcd.startup.restore.restore_progress import Progress
from trioetcd.storage.disk.filesystem import LOCK_FILE, OsFileSystem
from trioetcd.storage.engine.folder import LevelEngineFolder
from trioetcd.storage.engine.transfer import Chunk, TransferDamage, pass_pairs
from trioetcd.storage.etcd_files.replay import replay
from trioetcd.storage.etcd_files.source import Source
from trioetcd.storage.etcd_files.state import StateDamage, engine_pairs
from trioetcd.storage.etcd_files.v2_store import has_keys
from trioetcd.storage.machine import StateMachine
from trioetcd.storage.wal import newest
from trioetcd.util import file_checks

_WAL_NAME: Final = re.compile(rf".*\.(wal|tmp|broken)|{newest.NAME}")


def import_source(
    source: Source,
    config: MemberConfig,
    log: Logger,
    *,
    progress: Progress,
    identity: Identity | None = None,
    finish: Callable[[StateMachine], None] | None = None,
) -> None:
    """Create the data directory of `config` from etcd's database and WAL."""
    if source.log.broken_end:
        log.warning("ignoring a torn write at the end of etcd's WAL", place=source.log.broken_end)
    if source.log.entries and source.log.entries[-1].Index > source.log.committed:
        log.info(
            "also applying WAL entries that are not marked as committed, since they may have been acknowledged",
            committed=source.log.committed,
            last_index=source.log.entries[-1].Index,
        )

    has_v2_keys = False

    def complete(machine: StateMachine) -> None:
        nonlocal has_v2_keys
        replay(machine, source.log.entries, source.v2)
        if finish is not None:
            finish(machine)
        has_v2_keys = has_keys(machine.v2)

    stream, size_bytes = pass_pairs(engine_pairs(source.database)), source.database.size_bytes
    try:
        create_member(stream, config, log, replay=complete, progress=progress, size_bytes=size_bytes, identity=identity)
    except TransferDamage as error:
        raise StateDamage(f"the database is damaged ({error}): use another snapshot or member") from error
    if has_v2_keys:  # logged only now, because it would break the progress bar's line
        log.info("the data contains v2 keys; use --enable-v2 to serve them")


def create_member(
    stream: Iterable[Chunk],
    config: MemberConfig,
    log: Logger,
    *,
    replay: Callable[[StateMachine], None],
    progress: Progress,
    size_bytes: int,
    identity: Identity | None = None,
) -> None:
    """Run `restore` on the real file system. On failure, remove the files that it created."""
    filesystem = OsFileSystem()
    restore(
        stream,
        config=config,
        filesystem=filesystem,
        engine_folder=LevelEngineFolder(filesystem=filesystem, directory=config.layout.member, log=log),
        log=log,
        replay=replay,
        identity=identity,
        cleanup=partial(_remove_on_failure, config),
        progress=progress,
        size_bytes=size_bytes,
    )


def wal_files(directory: Path) -> list[Path]:
    """Return the regular files in a WAL directory, ours or etcd's. A volume also has entries such as `lost+found`."""
    return file_checks.files_in(directory, own=_WAL_NAME) if file_checks.is_directory(directory) else []


@contextmanager
def _remove_on_failure(config: MemberConfig) -> Iterator[None]:
    try:
        yield
    except BaseException:
        names = MEMBER, ETCD_GUARD, OWNER_FILE, UNFINISHED_OWNER_FILE, RESTORING, LOCK_FILE
        own = [config.data_dir / name for name in names]
        for path in (*wal_files(config.wal_directory), *own):
            if file_checks.is_directory(path):
                shutil.rmtree(path)
            else:
                path.unlink(missing_ok=True)
        raise
