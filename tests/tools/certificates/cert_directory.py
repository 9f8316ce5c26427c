"""Runs `trioetcd cert` in this process, and reads the files that it wrote."""

import shlex
from pathlib import Path

from click.testing import CliRunner

from trioetcd.cli import main

CERTS = Path("certs")


def cert(line: str, *, status: int = 0) -> str:
    result = CliRunner().invoke(main, ["cert", *shlex.split(line)], catch_exceptions=False)
    assert result.exit_code == status, result.output
    return result.output


def contents() -> dict[str, bytes]:
    return {file.name: file.read_bytes() for file in CERTS.iterdir()}
