"""The argument type of snapshots, which recognizes one that is still compressed or inside an archive.

The error gives a command instead of unpacking the file. An archive may hold several snapshots, and the user knows
which disk has space for the result.
"""

import shlex
from itertools import count
from pathlib import Path
from typing import Any, Final, NamedTuple

import click

from trioetcd.cli.input_file import InputFile
from trioetcd.util import file_checks
from trioetcd.util.terminal import escape_line


class _Packing(NamedTuple):
    """A file format, named as its program is."""

    name: str
    signature: bytes
    offset: int = 0
    extract: str = ""
    """For an archive, the command that extracts `{file}` into `{folder}`."""


_TAR: Final = _Packing("tar", b"ustar", offset=257, extract="tar -xf {file} -C {folder}")
_PACKINGS: Final = (
    _Packing("gzip", b"\x1f\x8b\x08"),
    _Packing("xz", b"\xfd7zXZ\x00"),
    _Packing("zstd", b"\x28\xb5\x2f\xfd"),
    _Packing("zstd", b"\x50\x2a\x4d\x18"),  # pzstd starts with a skippable frame
    _Packing("bzip2", b"BZh"),
    _Packing("zip", b"PK\x03\x04", extract="unzip {file} -d {folder}"),
    _TAR,
)
_TAR_SUFFIXES: Final = (".tar.gz", ".tgz", ".tar.xz", ".txz", ".tar.zst", ".tar.bz2")
_START_BYTES: Final = 512


class SnapshotFile(InputFile):
    """The path of a snapshot. Some commands also accept a data directory."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        path = super().convert(value, param, ctx)
        if ctx is None or ctx.resilient_parsing:
            return path
        try:
            if (packing := _packing_of(path)) is None:
                return path
            problem = _explain(Path(value), packing)
        except OSError as error:
            problem = f"{error.filename or value}: {error.strerror}"
        raise click.ClickException(escape_line(problem))


def _packing_of(path: Path) -> _Packing | None:
    from trioetcd.storage.legacy_snapshots import is_former  # noqa: PLC0415 # keeps startup fast

    if not file_checks.is_file(path) or is_former(path):  # that format has the user's data where tar has its signature
        return None
    with path.open("rb") as file:
        start = file.read(_START_BYTES)
    return next((one for one in _PACKINGS if start.startswith(one.signature, one.offset)), None)


def _explain(path: Path, packing: _Packing) -> str:
    if not packing.extract and path.name.endswith(_TAR_SUFFIXES):
        packing = _TAR
    problem = f"{path} is a {packing.name} archive" if packing.extract else f"{path} is compressed with {packing.name}"
    if not file_checks.is_file(path):  # a pipe, which has been consumed
        if packing.extract:
            return f"{problem}: extract it, and pass the snapshot that it contains"
        return f"{problem}: add `| {packing.name} -dc` to the command that writes to this pipe"
    # zstd ignores links, and a relative path may start with a dash.
    file = shlex.quote(str(file_checks.real_path(path)))
    folder = _unused_name()
    create = f"mkdir -m 700 {folder}"  # a snapshot contains every key, and the user's umask may let others read it
    if packing.extract:
        command = f"{create} && {packing.extract.format(file=file, folder=folder)}"
        return f"{problem}: run `{command}`, and pass the snapshot in that folder instead"
    output = f"{folder}/snapshot.db"
    return f"{problem}: run `{create} && {packing.name} -dc {file} > {output}`, and pass {output} instead"


def _unused_name() -> str:
    """Return a name in the working directory, because backups are often mounted read-only."""
    names = (f"unpacked-{number}" if number > 1 else "unpacked" for number in count(1))
    return next(name for name in names if file_checks.status_of(Path(name), follow_symlinks=False) is None)
