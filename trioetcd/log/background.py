"""Writes log lines in a thread, because a full pipe, a paused terminal or a stalled disk must not block the event loop.

Making the descriptor non-blocking is no alternative: the flag is shared with every process that inherited the pipe or
terminal, and it has no effect on files.
"""

import threading
from collections import deque
from collections.abc import Callable
from typing import Final

BUFFER_BYTES_MAX: Final = 4 << 20
FLUSH_SECONDS: Final = 1.0


class BackgroundWriter:
    """Passes lines to a blocking `write` function in order. Its methods may be called from any thread.

    Lines that exceed the buffer or cannot be written are lost. Once the output works again and has caught up, the
    writer's thread calls `report_loss` with their number.
    """

    def __init__(self, write: Callable[[bytes], None], *, report_loss: Callable[[int], None]) -> None:
        self._write = write
        self._report_loss = report_loss
        self._changed = threading.Condition()  # guards the fields below
        self._lines: deque[bytes] = deque()  # the first is being written
        self._buffered_bytes = 0
        self._lost_lines = 0
        threading.Thread(target=self._run, name="log writer", daemon=True).start()

    def write(self, line: bytes) -> None:
        with self._changed:
            if self._lines and self._buffered_bytes + len(line) > BUFFER_BYTES_MAX:
                self._lost_lines += 1
                return
            self._lines.append(line)
            self._buffered_bytes += len(line)
            self._changed.notify_all()

    def flush(self) -> None:
        """Wait until the buffer is empty, but no longer than `FLUSH_SECONDS`."""
        with self._changed:
            self._changed.wait_for(lambda: not self._lines, FLUSH_SECONDS)

    def _run(self) -> None:
        while True:
            with self._changed:
                self._changed.wait_for(lambda: self._lines)
                line = self._lines[0]
            lost_lines = self._try_write(line)
            if lost_lines:
                self._report_loss(lost_lines)  # outside the lock, because the report goes to other writers too
            with self._changed:
                self._buffered_bytes -= len(self._lines.popleft())
                self._changed.notify_all()

    def _try_write(self, line: bytes) -> int:
        """Write a line, and return the number of lost lines to report now."""
        try:
            self._write(line)
        except OSError:
            with self._changed:
                self._lost_lines += 1
            return 0
        with self._changed:
            if self._buffered_bytes - len(line) > BUFFER_BYTES_MAX // 2:  # the report itself could be dropped
                return 0
            lost_lines, self._lost_lines = self._lost_lines, 0
            return lost_lines
