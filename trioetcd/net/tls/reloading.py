"""Values that are built from files and rebuilt when the files change."""

import math
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

import trio

from trioetcd.config.tls import NamedFile
from trioetcd.net.tls.files import BadFile, Premature

_RETRY_SECONDS: Final = 60.0


class Reloaded[T]:
    """Caches the result of `make` until one of the files changes.

    If rebuilding fails, for example because a new certificate was written before its key, the previous value stays in
    use. It is retried after the next change, and also after a minute in case the error was transient.
    """

    def __init__(
        self, files: Sequence[NamedFile], make: Callable[[], T], *, note_failure: Callable[[BadFile], object] = str
    ) -> None:
        """Raises `BadFile` if the files cannot be used."""
        self._paths = [file.path for file in files]
        self._make = make
        self._note_failure = note_failure
        self._seen = self._fingerprints()
        self._value = make()
        self._retry_at = math.inf  # on Trio's clock; finite after a failure

    def current(self) -> T:
        """Return the up-to-date value. If nothing has changed, this costs one `stat` call per file."""
        seen = self._fingerprints()
        if seen != self._seen or trio.current_time() >= self._retry_at:
            self._seen = seen
            self._retry_at = math.inf
            try:
                self._value = self._make()
            except Exception as error:  # noqa: BLE001 # a bad file must never stop a running process
                seconds = error.seconds if isinstance(error, Premature) else math.inf
                self._retry_at = trio.current_time() + min(seconds, _RETRY_SECONDS)
                self._note_failure(error if isinstance(error, BadFile) else BadFile(repr(error)))
        return self._value

    def _fingerprints(self) -> list[tuple[int, ...] | None]:
        return [_fingerprint(path) for path in self._paths]


def _fingerprint(path: Path) -> tuple[int, ...] | None:
    """Return a value that changes when the file is written, replaced or made readable, or None if it is missing."""
    try:
        status = path.stat()
    except OSError:
        return None
    return status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns
