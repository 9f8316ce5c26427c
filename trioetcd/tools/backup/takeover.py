"""Stops a backup once a newer one has taken over its destination.

A bucket has no lock, and a lock file would outlive a crash. Unencrypted backups collide, because they resume the same
generation, but with encryption, or without conditional writes, each starts its own. So each backup watches for the
generations of others.

`Manifest.history` is the number of the first generation in an unbroken run, so it orders the backups by their start,
whichever of them took the last snapshot. A backup yields only to a higher one, so two never yield to each other. It
waits for that one's snapshot, so a newer backup that fails to start stops nothing. It ignores the generations that it
found at its own start, whose writers may be gone.
"""

import trio

from trioetcd.tools.backup.archive import BackupError
from trioetcd.tools.backup.generation import Archive, Generation
from trioetcd.tools.backup.recording import CHECK_SECONDS
from trioetcd.tools.backup.stores import Store
from trioetcd.tools.standby.source import Runtime


class Takeover:
    def __init__(self, store: Store, runtime: Runtime) -> None:
        self._history = 0  # of this backup's latest generation
        self._archive = Archive(store)
        self._runtime = runtime
        self._ignored: set[int] = set()

    async def ignore_existing(self) -> None:
        self._ignored = set(await self._runtime.run_blocking(self._archive.stored_numbers))

    def note_own(self, number: int, history: int) -> None:
        """Record a generation of this backup. A new one must be recorded before its snapshot is written."""
        self._history = history
        self._ignored.add(number)

    async def run(self) -> None:
        """Check periodically until cancelled. Raises `BackupError` after a takeover."""
        while True:
            await trio.sleep(CHECK_SECONDS)
            try:
                await self.check()
            except OSError as error:
                self._runtime.log.warning("failed to check for a newer backup; retrying", error=str(error))

    async def check(self) -> None:
        """Raise `BackupError` if a newer backup has saved a snapshot, and `OSError` if the store fails."""
        newest = await self._runtime.run_blocking(self._find_newest) if self._history else None
        if newest is not None and newest.manifest.history > self._history:  # ours may have risen meanwhile
            location = self._archive.store.locate(newest.name)
            raise BackupError(f"a newer backup has taken over with {location}: run only one backup per destination")

    def _find_newest(self) -> Generation | None:
        numbers = self._archive.stored_numbers()
        opened = self._archive.open_each([one for one in numbers if one not in self._ignored])
        generations = [one for _, one in opened if isinstance(one, Generation)]
        older = {one.number for one in generations if one.manifest.history <= self._history}
        self._ignored = (self._ignored & set(numbers)) | older
        return max((one for one in generations if one.is_complete), key=lambda one: one.manifest.history, default=None)
