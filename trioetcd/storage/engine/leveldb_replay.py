"""Keeps LevelDB from discarding its log after a failed directory listing.

LevelDB 1.22 takes an error of `readdir` for the end of the directory. It then refuses to open a database whose tables
seem to be missing. But a small database has no table yet, so it opens as empty, and its logs are deleted as obsolete.

The logs of such a database are therefore read beforehand. Replaying them creates a table. If there is none afterwards,
their batches are written into the new log, where the next attempt finds them.
"""

import errno
from pathlib import Path

from trioetcd.storage.engine.leveldb_check import manifest_of
from trioetcd.storage.engine.leveldb_format import BATCH_HEADER, Manifest, read_payloads
from trioetcd.storage.engine.leveldb_log import append_batches, live_logs


class ExpectedReplay:
    """Create this for a closed database whose logs are intact. Methods raise `OSError` or `LevelDamage`."""

    def __init__(self, directory: Path, manifest: Manifest) -> None:
        self._directory = directory
        self._last_sequence = manifest.last_sequence
        self._logs = [] if manifest.tables else [log.read_bytes() for log in live_logs(directory, manifest.log_number)]

    def was_skipped(self) -> bool:
        """Return whether LevelDB has opened the database without the changes in its logs."""
        if not any(self._logs):
            return False
        manifest = manifest_of(self._directory)
        if manifest.tables or manifest.last_sequence > self._last_sequence:
            return False
        return any(len(batch) > BATCH_HEADER.size for batch in self._batches())

    def restore(self) -> OSError:
        """Put the changes back into the database, which must be closed again. Return the error to report."""
        (log,) = live_logs(self._directory, manifest_of(self._directory).log_number)
        append_batches(log, self._batches())
        return OSError(errno.EIO, "LevelDB could not list the directory", str(self._directory))

    def _batches(self) -> list[bytes]:
        return [batch for log in self._logs for batch, _ in read_payloads(log)]
