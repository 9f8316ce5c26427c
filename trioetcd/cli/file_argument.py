"""Keeps `./-`, which names a file, apart from `-`, which means a standard stream. `Path` would make them equal."""

import os
from pathlib import Path
from typing import Any

import click


def file_path(text: str) -> Path:
    """Return a path that equals `Path("-")` only if `text` is exactly that."""
    path = Path(text)
    return path.absolute() if str(path) == "-" and text != "-" else path


class FileArgument(click.Path):
    """A path argument that is passed through `file_path`."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        return file_path(os.fsdecode(super().convert(value, param, ctx)))
