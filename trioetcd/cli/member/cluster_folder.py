"""Keeps a folder of `trioetcd cluster` on its own data after it was copied or moved.

The members' files have absolute paths, so that they work from any directory. Paths into a former location of the folder
are replaced, and all other paths stay as the user has set them. A former location is any of these:

- the one in `FOLDER/trioetcd-location`, which each run updates
- the cluster's token, which is the folder in which it was created
- another folder whose member has the same data directory
- in a folder that has not run here yet, one that lacks the data that this folder has; 0.8.0 recorded no location
"""

import errno
import json
import os
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

import click

from trioetcd.cli.member.cluster_files import is_member_file, write_together
from trioetcd.config import ConfigError
from trioetcd.config.flag import Kind
from trioetcd.config.flags import FLAGS
from trioetcd.config.layout import Layout
from trioetcd.config.sources import Settings, gather, look_up
from trioetcd.config.values import expanded
from trioetcd.config.yaml_nodes import replace_scalars
from trioetcd.storage.disk.durability import make_durable
from trioetcd.tools.output_file import output_file
from trioetcd.util import file_checks

_LOCATION: Final = "trioetcd-location"
_WRITTEN: Final = ("data-dir", "wal-dir", "log-outputs", "audit-log")
_NOT_FILES: Final = ("", "default", "stderr", "stdout", "systemd/journal")
_OUT_OF_REACH: Final = frozenset({errno.EACCES, errno.EPERM, errno.ELOOP, errno.ENAMETOOLONG})
"""The original of a copy may be another user's. The members cannot change data that this user has no way to reach."""


def quoted(text: str) -> str:
    """Return a YAML string. Characters such as a no-break space are escaped, because the reader would change them."""
    return "".join(one if one.isprintable() else f"\\U{ord(one):08x}" for one in json.dumps(text, ensure_ascii=False))


def refuse_comma(folder: Path) -> None:
    if "," in str(folder):
        raise ConfigError(f"{folder} contains a comma, which separates log files: use a folder without one")


def settle(folder: Path, files: Sequence[Path], *, given: Collection[str]) -> None:
    """Correct the paths in the members' files, except those of the flags that are `given` on the command line.

    The files are then durable. Raises `ConfigError`, and changes nothing, if data would be shared.
    """
    folder = folder.absolute()
    recorded = _recorded(folder)
    corrected = {file: _corrected(folder / file.name, recorded, given) for file in files}
    for file, content in corrected.items():
        if content != file.read_bytes():
            with output_file(file, keep_mode=True) as output:
                output.write(content)
    if recorded is None or not _is_same(recorded, folder):  # last, so that an interrupted correction is repeated
        _record(folder)
    make_durable([*files, folder / _LOCATION])  # also if `cp` or an editor wrote them
    for file in files:
        used, usual = _layout(_read(file)), Layout(folder / file.stem)
        if _exists(usual.member) and not _exists(used.member):
            click.echo(
                f"trioetcd: warning: {file.stem} starts without data, in {used.data_dir}; to use its earlier data, "
                f"set data-dir to {usual.data_dir} in {file}",
                err=True,
            )


def read_relocated(file: Path) -> bytes:
    """Read a configuration file. A member's file in a copied or moved folder gets the paths that `settle` would write.

    Nothing is written, because the other members may be starting too. Raises `ConfigError` if data would be shared.
    """
    if not is_member_file(file) or not file_checks.is_file(file):
        return file.read_bytes()
    file = file.absolute()
    if (recorded := _recorded(file.parent)) is None:
        is_unsettled = _exists(Layout(file.with_suffix("")).member) and _is_generated(file, _read(file))
    else:
        is_unsettled = not _is_same(recorded, file.parent)
    return _corrected(file, recorded, ()) if is_unsettled else file.read_bytes()


def _is_generated(file: Path, stored: Settings) -> bool:
    data = _layout(stored).data_dir.absolute()
    return (data.name, stored.text("log-outputs")) == (file.stem, f"{data}.log")


def _record(folder: Path) -> None:
    try:
        write_together(folder, {_LOCATION: os.fsencode(folder) + b"\n"})
    except OSError as error:
        if not isinstance(error, PermissionError) and error.errno != errno.EROFS:  # the data may be elsewhere
            raise


def _recorded(folder: Path) -> Path | None:
    try:
        return Path(os.fsdecode((folder / _LOCATION).read_bytes().rstrip(b"\r\n")))
    except FileNotFoundError:
        return None


def _corrected(file: Path, recorded: Path | None, given: Collection[str]) -> bytes:
    content, stored = file.read_bytes(), _read(file)
    formers = {_real(one) for one in _former_locations(file, stored, recorded) if not _is_same(one, file.parent)}
    kept = {stored.text(name) for name in given}  # by value, because other flags may name the same file

    def correct(name: str, text: str) -> str:
        return text if text in kept else _relocated(text, file, formers, is_written=name in _WRITTEN)

    wanted = {name: [correct(name, text) for text in texts] for name, texts in _paths(stored).items()}
    if wanted != _paths(stored):
        if wanted["log-outputs"] != _paths(stored)["log-outputs"]:
            refuse_comma(file.parent)
        changes = {old: new for name in wanted for old, new in zip(_paths(stored)[name], wanted[name], strict=True)}

        def replace(value: str) -> str | None:
            for parts in ([value], value.split(",")):
                if any(changes.get(old := _as_read(part), old) != old for part in parts):
                    return quoted(",".join(changes.get(_as_read(part), part) for part in parts))
            return None

        content = replace_scalars(content, str(file), replace)
        stored = gather({"config-file": str(file)}, {}, read=lambda _: content)
        if _paths(stored) != wanted:
            raise ConfigError(f"{file} has paths into a former location of its folder: change them to {file.parent}")
    for former in sorted(formers):
        _refuse_shared(file, _layout(stored), former / file.name)
    return content


def _former_locations(file: Path, stored: Settings, recorded: Path | None) -> Iterator[Path]:
    """The result may include the present location."""
    folder, data = file.parent, _layout(stored).data_dir.absolute()
    known = [one for one in (recorded, Path(stored.text("initial-cluster-token"))) if one and one.is_absolute()]
    yield from known
    has_run_here = bool(known) and _is_same(known[0], folder)
    for parent in data.parents:
        if _is_same(parent, folder):
            return
        is_original = _exists(other := parent / file.name) and _layout(_read(other)).data_dir.absolute() == data
        has_moved_here = not _exists(data) and _exists(Layout(folder / data.relative_to(parent)).member)
        if is_original or (has_moved_here and not has_run_here):
            yield parent
    # Both paths are as they were generated, so a folder without data has moved too.
    is_recorded_here = recorded is not None and has_run_here
    if _is_generated(file, stored) and not is_recorded_here and (_exists(data.parent / file.name) or not _exists(data)):
        yield data.parent


def _relocated(text: str, file: Path, formers: Collection[Path], *, is_written: bool) -> str:
    """The nearest parent decides, because one location may be inside another."""
    if text in _NOT_FILES:
        return text
    path = Path(text).absolute()
    for parent in path.parents:
        if _is_same(parent, file.parent):
            break
        if _real(parent) in formers and ".." not in (inner := path.relative_to(parent)).parts:
            own = file.parent / inner
            is_left_behind = not _exists(own) and (_exists(path) or (_exists(path.parent) and not _exists(own.parent)))
            is_in_use = is_written and _is_written_by(parent / file.name, path)
            return text if is_left_behind and not is_in_use else str(own)
    return text


def _is_written_by(file: Path, path: Path) -> bool:
    """Return True if a member's file has `path` as its data or log, or had it when it was generated."""
    if not _exists(file):
        return False
    paths = _paths(_read(file))
    written = [Path(text) for name in _WRITTEN for text in paths.get(name, [])]
    return _real(path) in map(_real, (*written, file.with_suffix(""), file.with_suffix(".log")))


def _refuse_shared(file: Path, own: Layout, other_file: Path) -> None:
    if not _exists(other_file) or _is_same(other_file.parent, file.parent):  # its former path may no longer lead here
        return
    other = _layout(_read(other_file))
    shared = [file] if _real(file) == _real(other_file) else []
    # A relative path depends on where the other cluster starts, and its next run corrects a path into this folder.
    if other.data_dir.is_absolute() and not any(_is_same(one, file.parent) for one in other.data_dir.parents):
        pairs = [(own.member, other.member), (own.database, other.database), (own.wal, other.wal)]
        names = _within_reach(file_checks.names_in, own.wal) or []
        pairs += [(own.wal / name, other.wal / name) for name in names]  # `cp -al` links the files
        shared += [ours for ours, theirs in pairs if _is_same(ours, theirs)]
    if shared:
        raise ConfigError(
            f"the copy in {file.parent} shares {shared[0]} with the cluster in {other_file.parent}, and would change "
            f"it: replace links with real copies, and set data-dir and wal-dir in {file} to directories of its own"
        )


def _read(file: Path) -> Settings:
    return look_up({"config-file": str(file)}, {})


def _layout(settings: Settings) -> Layout:
    return Layout(settings.value("data-dir") or Path(f"{settings.text('name')}.trioetcd"), settings.value("wal-dir"))


def _paths(settings: Settings) -> dict[str, list[str]]:
    paths = {name: [settings.text(name)] for name in settings.values if FLAGS[name].kind is Kind.PATH}
    return paths | {"log-outputs": [*map(_as_read, settings.text("log-outputs").split(","))]}


def _as_read(text: str) -> str:
    with suppress(ConfigError):  # a value that starts with `~` need not be a path
        return expanded(text.strip())
    return text


def _is_same(one: Path, other: Path) -> bool:
    return _exists(one) and _exists(other) and one.samefile(other)


def _exists(path: Path) -> bool:
    return _within_reach(file_checks.exists, path) or False


def _real(path: Path) -> Path:
    return _within_reach(file_checks.real_path, path) or _real(path.parent) / path.name


def _within_reach[T](query: Callable[[Path], T], path: Path) -> T | None:
    try:
        return query(path)
    except OSError as error:
        if error.errno not in _OUT_OF_REACH:
            raise
        return None
