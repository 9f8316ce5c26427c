"""Keeps the keys that an `undo` has not yet put back, in case it stops early.

The command's own writes can fill the quota. The compaction that then makes space discards the deleted values, and the
command has their only copy. They may be secrets, so they reach the disk only when the command has to wait, or stops.
"""

from __future__ import annotations

import secrets
import shlex
import tempfile
from collections.abc import Iterable, Sequence
from pathlib import Path

from trioetcd.api import messages as m
from trioetcd.cli.ctl.json_lines import KeyLine, key_line, read_lines
from trioetcd.cli.ctl.key_reports import count_keys
from trioetcd.cli.ctl.text_input import open_text
from trioetcd.cli.output_file import output_file
from trioetcd.cli.process.stopping import notify


class RemainderFile:
    """A private file in the temporary directory, for `undo --saved`."""

    def __init__(self, revision: int) -> None:
        # Other users can create links in that directory, so they must not be able to guess the name.
        self._name = f"trioetcd-undo-{revision}-{secrets.token_hex(4)}.jsonl"
        self._path: Path | None = None  # set once the file exists

    def save(self, lines: Sequence[KeyLine]) -> None:
        """Replace the file's content, and tell the user the outcome."""
        keys = count_keys(len(lines))
        try:
            self._write(lines)
        except OSError as error:
            if self._path is None:
                notify(
                    f"Warning: cannot save {keys} in the temporary directory (TMPDIR): {error}. After a "
                    "compaction, this command has the only copy, which is lost when it stops"
                )
                return
            notify(f"Warning: cannot update {self._path}, which still has every remaining key: {error}")
        notify(
            f"{keys} not yet put back, and saved in a file. To continue after this command has stopped, repeat it "
            f"with --saved {shlex.quote(str(self._path))}"
        )

    def remove(self) -> None:
        if self._path is not None:
            self._path.unlink(missing_ok=True)

    def _write(self, lines: Iterable[KeyLine]) -> None:
        with output_file(path := Path(tempfile.gettempdir(), self._name)) as file:
            file.writelines(f"{key_line(m.KeyValue(**line._asdict()))}\n".encode() for line in lines)
        self._path = path


def read_remainder(file: Path, prefix: bytes) -> dict[bytes, KeyLine]:
    with open_text(file) as text:
        return {one.key: one for one in read_lines(text) if isinstance(one, KeyLine) and one.key.startswith(prefix)}
