"""Makes the standard streams behave as they do in Go, whatever state the parent process has left them in."""

import io
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path


def open_closed_streams() -> None:
    """Otherwise the next file or socket would get the descriptor, and with it the log or the command's output."""
    for name, mode in (("stdin", "r"), ("stdout", "w"), ("stderr", "w")):
        if getattr(sys, name) is None:  # in this order, each gets its own number, which is the lowest free one
            stream = Path(os.devnull).open(mode, encoding="utf-8")  # noqa: SIM115 # lasts as long as the process
            os.set_inheritable(stream.fileno(), True)  # takes no keywords
            setattr(sys, name, stream)


def write_utf_8() -> None:
    """On Windows, Python encodes a pipe or a file in the ANSI code page, which lacks most characters."""
    if sys.platform == "win32":
        for stream in (sys.stdout, sys.stderr):
            if isinstance(stream, io.TextIOWrapper):
                stream.reconfigure(encoding="utf-8", errors="backslashreplace")


@contextmanager
def complete_output() -> Iterator[None]:
    """Make each write to standard output complete or raise. The block must flush what it writes.

    A non-blocking pipe or a full disk accepts only a part, and with PYTHONUNBUFFERED nothing would retry the rest.
    """
    stream = sys.__stdout__ if sys.__stdout__ is sys.stdout else None
    if stream is not None:
        if sys.platform != "win32":
            os.set_blocking(stream.fileno(), True)
        if isinstance(stream.buffer, io.RawIOBase):
            sys.stdout = os.fdopen(stream.fileno(), "w", encoding=stream.encoding, errors=stream.errors, closefd=False)
    try:
        yield
    except KeyboardInterrupt:
        if stream is not None:  # flushing would wait for a reader that has stalled
            with Path(os.devnull).open("wb") as nowhere:
                os.dup2(nowhere.fileno(), stream.fileno())
        raise
    finally:
        try:
            sys.stdout.flush()
        except OSError:  # the block has seen this error; Python would see it again at exit, and exit with 120
            with suppress(OSError):
                sys.stdout.close()
