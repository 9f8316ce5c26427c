"""Makes the files that a starting member finds durable.

A member syncs every file that it writes, but `cp`, `rsync` and `tar` do not. After a move, its files may exist only in
the page cache. A power failure would then empty them, and no later write could be recovered without them. Nothing shows
whether a directory was copied, so every start syncs them, which writes nothing if they are already durable.
"""

from collections.abc import Iterator
from pathlib import Path

from trioetcd.config import StartRefused
from trioetcd.config.advice import advise, then
from trioetcd.config.layout import Layout
from trioetcd.node.environment import Environment
from trioetcd.startup.files.ownership import CERTIFICATES, OWNER_FILE
from trioetcd.storage.disk.filesystem import FileSystem
from trioetcd.storage.engine.leveldb_files import DATABASE_FILE_NAME
from trioetcd.storage.wal import newest
from trioetcd.storage.wal.segment import present_segments


async def sync_found_files(environment: Environment, layout: Layout) -> None:
    """Call this once the directory is locked and its WAL is open, and before the member contacts a peer or a client."""
    filesystem = environment.filesystem
    try:
        # A sync changes no contents, so a cancelled start need not wait for it.
        await environment.probe(lambda: filesystem.make_durable(_needed_files(filesystem, layout)))
    except OSError as error:
        raise StartRefused(
            advise(
                f"{error.filename} cannot be synced: {error.strerror}",
                then("; ", "check the disk and its free space"),
                then(
                    ". ",
                    "If you have just copied the member's files, copy them again, because a failed sync can discard "
                    "data",
                ),
            )
        ) from error


def _needed_files(filesystem: FileSystem, layout: Layout) -> Iterator[Path]:
    """Yield the files that a later start reads if they exist. The directories may also hold other programs' files."""
    yield from (layout.data_dir / OWNER_FILE, layout.directory_id, layout.stop_mark, layout.force_note)
    for side in ("client", "peer"):
        yield from (layout.data_dir / CERTIFICATES / side / name for name in ("cert.pem", "key.pem"))
    for name in filter(DATABASE_FILE_NAME.fullmatch, filesystem.list_directory(layout.database)):
        if name != "LOCK":  # closing any descriptor of it would release LevelDB's POSIX lock
            yield layout.database / name
    for name in filesystem.list_directory(layout.snapshots):
        if name.endswith(".snap"):
            yield layout.snapshots / name
    closed_segments = present_segments(filesystem, layout.wal)[:-1]  # opening the WAL has synced the last one
    yield from (layout.wal / str(name) for name in (*closed_segments, newest.NAME))
