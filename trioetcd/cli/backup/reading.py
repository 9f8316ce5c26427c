"""The options and the progress output of the commands that read a backup."""

import shutil
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import datetime
from functools import wraps
from math import inf
from typing import Any, Final

import click

from trioetcd.cli.ctl.settings import Duration
from trioetcd.cli.replication.runtime import explained_failures
from trioetcd.cli.stores import identity_option, open_store
from trioetcd.tools.backup.generation import Archive
from trioetcd.tools.backup.reader import Patience
from trioetcd.tools.backup.stores import Cipher, Outage
from trioetcd.util.fatal_signals import exit_on_signals
from trioetcd.util.terminal import escape_line, escape_text

_TERMINAL_SECONDS: Final = 0.2
_LOG_SECONDS: Final = 10.0

location_argument = click.argument("location", metavar="DESTINATION")


class Console:
    """A command's output. Progress goes to stderr: in place on a terminal, and otherwise as an occasional line."""

    def __init__(self) -> None:
        self._is_terminal = sys.stderr.isatty()
        self._progress_at = time.monotonic()
        self._retry_at = -inf
        self._is_line_open = False

    def echo(self, text: str, *, err: bool = False) -> None:
        self.clear()
        click.echo(escape_text(text), err=err)

    def warn(self, text: str) -> None:
        self.echo(f"Warning: {text}", err=True)

    def progress(self, text: str) -> None:
        now = time.monotonic()
        if now - self._progress_at < (_TERMINAL_SECONDS if self._is_terminal else _LOG_SECONDS):
            return
        self._progress_at = now
        if self._is_terminal:
            click.echo(f"\r{escape_line(text)[: shutil.get_terminal_size().columns - 1]}\x1b[K", nl=False, err=True)
            self._is_line_open = True
        else:
            self.echo(text, err=True)

    def retrying(self, error: Outage, remaining_seconds: float) -> None:
        if time.monotonic() - self._retry_at >= _LOG_SECONDS:
            self._retry_at = time.monotonic()
            self.warn(f"{error.filename}: {error.strerror}; retrying for up to {remaining_seconds:.0f} s")

    def clear(self) -> None:
        if self._is_line_open:
            click.echo("\r\x1b[K", nl=False, err=True)
            self._is_line_open = False


def reading_options(retry_timeout: str) -> Callable[[Callable[..., None]], Callable[..., None]]:
    """Add the options that `open_backup` takes."""
    retry_option = click.option(
        "--retry-timeout",
        type=Duration(),
        default=retry_timeout,
        show_default=True,
        help="How long to retry each request while S3 is failing.",
    )
    return lambda command: identity_option(retry_option(command))


@contextmanager
def open_backup(*, location: str, decrypt: Cipher | None, retry_timeout: float) -> Iterator[tuple[Archive, Console]]:
    """Expected failures in the block become error messages, and signals become exceptions."""
    console = Console()
    patience = Patience(retry_timeout, time.monotonic, time.sleep, console.retrying)
    with exit_on_signals(), explained_failures():
        try:
            yield Archive(open_store(location), decrypt, patience=patience, progress=console.progress), console
        except Outage as error:
            advice = f"gave up after {retry_timeout:g} s; --retry-timeout allows more time"
            raise Outage(error.errno, f"{error.strerror}; {advice}", error.filename) from error
        finally:
            console.clear()


def reads_backup(retry_timeout: str = "2m") -> Callable[[Callable[..., None]], Callable[..., None]]:
    """Replace a command's DESTINATION with its `Archive` and a `Console`. Put this last among the decorators."""

    def decorate(command: Callable[..., None]) -> Callable[..., None]:
        @reading_options(retry_timeout)
        @wraps(command)
        def run(*, location: str, decrypt: Cipher | None, retry_timeout: float, **arguments: Any) -> None:
            with open_backup(location=location, decrypt=decrypt, retry_timeout=retry_timeout) as (archive, console):
                command(archive, console, **arguments)

        return run

    return decorate


def parse_time(_: click.Context, __: click.Parameter, text: str | None) -> int | None:
    """Convert an RFC 3339 time to milliseconds."""
    if text is None:
        return None
    try:
        moment = datetime.fromisoformat(text)
    except ValueError as error:
        raise click.BadParameter("expected a time such as 2027-01-31T23:59:00Z") from error
    if moment.tzinfo is None:
        raise click.BadParameter("add the time zone, such as Z or +01:00")
    return round(moment.timestamp() * 1e6) // 1000
