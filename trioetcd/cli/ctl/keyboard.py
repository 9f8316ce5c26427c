"""Single key presses from the terminal."""

import os
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import trio

from trioetcd.client.blocks import background


@asynccontextmanager
async def until_key(keys: bytes) -> AsyncIterator[None]:
    """Leave the block when one of `keys` is pressed. Has no effect on Windows, or if the input is not a terminal."""
    if sys.platform == "win32" or not sys.stdin.isatty():
        yield
        return
    import termios  # noqa: PLC0415 # not available on Windows
    import tty  # noqa: PLC0415 # as above

    terminal = sys.stdin.fileno()

    async def listen(scope: trio.CancelScope) -> None:
        while not scope.cancel_called:
            await trio.lowlevel.wait_readable(terminal)
            typed = os.read(terminal, 64)
            if not typed or set(typed) & set(keys):  # nothing is read once the terminal has hung up
                scope.cancel()

    before = termios.tcgetattr(terminal)
    tty.setcbreak(terminal)
    try:
        with trio.CancelScope() as scope:
            async with background() as nursery:
                nursery.start_soon(listen, scope)
                yield
    finally:
        termios.tcsetattr(terminal, termios.TCSAFLUSH, before)
