"""Progress output for long-running commands."""

import sys
from typing import Final

import click
import trio

_INTERVAL_SECONDS: Final = 0.2


class StatusLine:
    """A status line on stderr that is updated in place. It is disabled unless stderr is a terminal."""

    def __init__(self) -> None:
        self._is_terminal = sys.stderr.isatty()
        self._updated_at = trio.current_time()
        self._width = 0

    def update(self, line: str) -> None:
        """Update the line, at most once per `_INTERVAL_SECONDS`."""
        if self._is_terminal and trio.current_time() - self._updated_at > _INTERVAL_SECONDS:
            self._updated_at = trio.current_time()
            self._width = max(self._width, len(line) + 1)
            click.echo(f"\r{line:{self._width}}", nl=False, err=True)

    def clear(self) -> None:
        if self._width:
            click.echo("\r" + " " * self._width + "\r", nl=False, err=True)
            self._width = 0
