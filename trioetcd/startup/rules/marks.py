"""Two small files that bind a member to its data directory. Directories from before 0.6.0 lack both.

member/id         the directory's random ID, as 16 hexadecimal digits; drawn anew with every new WAL
member/stopped    why the directory may not serve again: the log's last index, a newline, and the reason
"""

import re
import shlex
from pathlib import Path
from typing import Final

from trioetcd.config import MemberConfig, how_to_rejoin
from trioetcd.config.advice import Command, advise, then
from trioetcd.config.layout import Layout
from trioetcd.node.identity.conflicts import how_to_finish_restore
from trioetcd.node.identity.own_record import chosen_peer_urls
from trioetcd.startup.rules.rules import with_steps
from trioetcd.storage.disk.filesystem import FileSystem, read_file, replace_file

_BYTES_MAX: Final = 4096


def read_directory_id(filesystem: FileSystem, data_dir: Path) -> int:
    """Return the ID, or 0 if the directory predates 0.6.0 or the file is damaged."""
    text = _read(filesystem, Layout(data_dir).directory_id) or ""
    return int(text, 16) if re.fullmatch(r"[0-9a-f]{16}\s*", text) else 0


def write_directory_id(filesystem: FileSystem, data_dir: Path, directory_id: int) -> None:
    replace_file(filesystem, Layout(data_dir).directory_id, b"%016x\n" % directory_id)


def read_mark(filesystem: FileSystem, data_dir: Path, last_index: int) -> str | None:
    """Return the reason of the mark, if any. It is void once the log has grown, as it could before 0.6.0."""
    path = Layout(data_dir).stop_mark
    if (text := _read(filesystem, path)) is None:
        return None
    index, _, reason = text.partition("\n")
    if not re.fullmatch(r"[0-9]{1,20}\s*", index):
        return f"{path} shows that this member was stopped for good, but the reason is unreadable"
    return reason.strip() if last_index <= int(index) else None


def write_mark(filesystem: FileSystem, data_dir: Path, last_index: int, reason: str) -> None:
    replace_file(filesystem, Layout(data_dir).stop_mark, f"{last_index}\n{reason}\n".encode())


def clear_mark(filesystem: FileSystem, data_dir: Path) -> None:
    if filesystem.exists(path := Layout(data_dir).stop_mark):
        filesystem.unlink(path)
        filesystem.sync_directory(path.parent)


def explain_stop(config: MemberConfig, reason: str, *, is_listed: bool) -> str:
    """Add the remedies to the reason for which a member may not serve."""
    recover = shlex.join(["trioetcd", "recover", str(config.data_dir), *config.layout.wal_flag])
    cure = how_to_finish_restore(reason, str(config.data_dir))
    return advise(
        with_steps(reason),
        then(". ", "This member keeps its data, but does not serve it", cure and then("; ", cure)),
        then(". ", "To rejoin, ", how_to_rejoin(config.name, chosen_peer_urls(config), is_listed=is_listed)),
        then(". ", "To keep this data instead, stop the other members and run ", Command(recover)),
    )


def _read(filesystem: FileSystem, path: Path) -> str | None:
    return read_file(filesystem, path, _BYTES_MAX).decode(errors="replace") if filesystem.exists(path) else None
