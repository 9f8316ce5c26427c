"""Lets a pipe, such as the shell's `<(...)`, stand in for a file that a command reads more than once."""

import os
import shutil
import stat
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import IO, Any, Final

import click

from trioetcd.cli.file_argument import FileArgument

_COPIES: Final = "trioetcd.cli.input_file"


class InputFile(FileArgument):
    """A path argument that is passed through `rereadable`."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        path: Any = super().convert(value, param, ctx)
        return path if ctx is None or ctx.resilient_parsing else rereadable(path)


def rereadable(path: Path, *, in_memory: bool = False) -> Path:
    """Return `path` or, if it is a pipe, a copy of its content that lasts until the command ends.

    A pipe can be read only once, so every call for it returns the same copy. On Linux the copy has no name, so it
    cannot outlive the process, and `in_memory` keeps it off the disk.
    """
    try:
        if not stat.S_ISFIFO(path.stat().st_mode):
            return path
    except OSError:
        return path  # its reader reports the error
    context = click.get_current_context()
    copies: dict[Path, Path] = context.meta.setdefault(_COPIES, {})
    if path in copies:
        return copies[path]
    try:
        copy = context.with_resource(_scratch_file(in_memory=in_memory))
        with path.open("rb") as pipe:
            shutil.copyfileobj(pipe, copy)
        copy.flush()
    except OSError as error:
        raise click.ClickException(
            f"cannot copy the pipe {path} to {tempfile.gettempdir()}: {error.strerror}; set TMPDIR, or pass a file"
        ) from error
    copies[path] = _path_of(copy)
    return copies[path]


def _path_of(file: IO[bytes]) -> Path:
    return Path(f"/proc/self/fd/{file.fileno()}" if sys.platform == "linux" else file.name)


@contextmanager
def _scratch_file(*, in_memory: bool) -> Iterator[IO[bytes]]:
    if sys.platform != "linux":  # Windows cannot open a `NamedTemporaryFile` a second time
        with tempfile.TemporaryDirectory() as folder, Path(folder, "pipe").open("wb") as file:
            yield file
    else:
        has_memory_files = in_memory and hasattr(os, "memfd_create")
        with os.fdopen(os.memfd_create("pipe"), "wb") if has_memory_files else tempfile.TemporaryFile() as file:
            yield file
