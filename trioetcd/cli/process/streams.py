"""Replaces standard streams that the parent process has closed, as Go's runtime does."""

from __future__ import annotations

import os
import sys
from pathlib import Path


def open_closed_streams() -> None:
    """Otherwise the next file or socket would get the descriptor, and with it the log or the command's output."""
    for name, mode in (("stdin", "r"), ("stdout", "w"), ("stderr", "w")):
        if getattr(sys, name) is None:  # in this order, each gets its own number, which is the lowest free one
            stream = Path(os.devnull).open(mode, encoding="utf-8")  # noqa: SIM115 # lasts as long as the process
            os.set_inheritable(stream.fileno(), True)  # takes no keywords
            setattr(sys, name, stream)
