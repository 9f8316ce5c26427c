"""Saves the keys that an `undo` has not yet put back when it stops early.

The command's own writes can fill the quota. The compaction that then makes space discards the deleted values, and the
command has their only copy. They may be secrets, so they reach the disk only when that copy would otherwise be lost.
"""

from __future__ import annotations

import secrets
import shlex
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import cache
from pathlib import Path

from trioetcd.api import messages as m
from trioetcd.cli.ctl.json_lines import KeyLine, key_line, read_lines
from trioetcd.cli.ctl.key_reports import count_keys
from trioetcd.cli.ctl.key_writer import KeyWriter
from trioetcd.cli.ctl.text_input import open_text
from trioetcd.cli.output_file import output_file
from trioetcd.cli.process.cleanup import before_killed, ignoring_signals
from trioetcd.cli.process.stopping import notify


@contextmanager
def saving_remainder(writer: KeyWriter, lines: Sequence[KeyLine], revision: int) -> Iterator[None]:
    """Save the lines that `writer` has not finished, if an exception or a signal ends the block."""

    @cache  # a signal can follow an exception
    def save() -> None:
        if writer.needed_space and (remaining := lines[writer.finished_lines :]):
            _save(remaining, revision)

    with before_killed(save):
        try:
            yield
        except BaseException:
            with ignoring_signals():
                save()
            raise


def read_remainder(file: Path, prefix: bytes) -> list[KeyLine]:
    with open_text(file) as text:
        return [line for line in read_lines(text) if isinstance(line, KeyLine) and line.key.startswith(prefix)]


def _save(lines: Sequence[KeyLine], revision: int) -> None:
    keys = f"the remaining {count_keys(len(lines))}"
    try:
        # Other users can create links in that directory, so they must not be able to guess the name.
        path = Path(tempfile.gettempdir(), f"trioetcd-undo-{revision}-{secrets.token_hex(4)}.jsonl")
        with output_file(path) as file:
            file.writelines(f"{key_line(m.KeyValue(**line._asdict()))}\n".encode() for line in lines)
    except OSError as error:
        notify(f"Warning: cannot save {keys}: {error}")
    else:
        notify(
            f"saved {keys}, because a compaction may discard their history. To continue, repeat this command with "
            f"--saved {shlex.quote(str(path))} and then delete that file"
        )
