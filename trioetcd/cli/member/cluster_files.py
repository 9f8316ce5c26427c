"""Writes the files of `trioetcd cluster` so that they survive a crash. Without them, no member finds its data.

The members' files are valid only as a set. All are staged and synced before the first is renamed, so a folder that has
one of them also has the others, at least in their staged form.
"""

from collections.abc import Mapping
from pathlib import Path
from typing import Final

from trioetcd.storage.disk.durability import make_durable
from trioetcd.util import file_checks

_MEMBERS: Final = "m[1-9].yaml"
_STAGED: Final = ".trioetcd-staged"


def is_member_file(file: Path) -> bool:
    return file.match(_MEMBERS)


def member_files(folder: Path) -> list[Path]:
    """Return the members' files, after finishing or discarding an interrupted creation."""
    found, left = file_checks.matching(folder, _MEMBERS), file_checks.matching(folder, _MEMBERS + _STAGED)
    # A file in both forms shows that another cluster was put here since. The order removes that evidence last.
    is_committed = bool(found) and not any(staged.with_suffix("") in found for staged in left)
    for staged in reversed(left):
        if is_committed:
            staged.replace(staged.with_suffix(""))
        else:
            staged.unlink()
    return file_checks.matching(folder, _MEMBERS)


def write_together(folder: Path, contents: Mapping[str, bytes]) -> None:
    """Create or replace files by name. A link is replaced, not followed. The caller syncs the new names."""
    staged = {name: folder / (name + _STAGED) for name in contents}
    for name, path in staged.items():
        path.write_bytes(contents[name])
    make_durable(staged.values())
    for name, path in staged.items():
        path.replace(folder / name)
