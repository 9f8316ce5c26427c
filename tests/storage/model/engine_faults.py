"""Steps in which system calls fail or the process is killed. Whatever was reported as durable must survive."""

import errno
import shutil
from contextlib import suppress
from functools import partial

from tests.storage.model.engine_maintenance import MaintenanceSteps
from tests.storage.model.engine_transfers import TransferSteps
from tests.storage.model.file_calls import DESCRIPTOR_EVENTS
from tests.storage.model.scenario import Crash
from trioetcd.storage.engine import EngineDamage, TidyingFailed


class FaultSteps(MaintenanceSteps, TransferSteps):
    def before_swap(self) -> None:
        """Often move a fault that is still due into the swap, which is a small part of an installation."""
        if not self.has_failed and self.random.random() < 0.5:
            if self.disk.syncs_to_fail.value:
                self.disk.syncs_to_fail.value = self.random.randint(1, 8)
            self.calls.hasten(self.random.randint(1, 20))

    def fail_sync(self) -> None:
        steps = {"transfers": [self.install], "space": [self.tidy]}
        step = self.random.choice(steps.get(self.area, [self.barrier, self.write_synced, self.restart]))
        is_write = step in (self.barrier, self.write_synced)
        self.fail_a_sync(self.random.choice([3, 6] if is_write else [15, 40] if step == self.install else [12]))
        try:
            with suppress(Crash):
                step()
        except EngineDamage:
            if is_write:  # the kernel may have dropped the data, so a later sync would wrongly succeed
                self._expect_writes_refused("a failed sync")
            raise
        only_affects_a_copy = step == self.tidy
        assert not self.has_failed or only_affects_a_copy, "a failed sync was ignored"
        raise Crash

    def _expect_writes_refused(self, cause: str) -> None:
        large = self.engine.large_batch()
        large.add([])
        for write in (partial(self.engine.base.write, [], sync=self.random.random() < 0.5), large.write):
            with suppress(EngineDamage):
                write()
                raise AssertionError(f"a write was accepted after {cause}")

    def arm_a_fault(self, calls: int) -> None:
        """Make one of the next `calls` file operations fail, or kill the process there."""
        number = self.random.randint(1, calls)
        match self.random.randrange(5):
            case 0:
                self.fail_a_write(calls // 3)
            case 1 | 2:
                self.calls.kill(number)
            case _:
                self.calls.fail(number, self.random.choice([errno.EIO, errno.ENOSPC, errno.EMFILE, errno.EACCES]))

    def interrupt(self) -> None:
        """A step may survive a failed call, but must then keep its promises."""
        steps = {"transfers": [(self.install, 200)], "space": [(partial(self.tidy, 2), 60)]}
        writes = [(self.barrier, 9), (self.write_synced, 9), (self.restart, 30)]
        step, calls = self.random.choice(steps.get(self.area, writes))
        self.write_and_flush()
        self.arm_a_fault(calls)
        step()
        if self.has_failed:
            self.check_all("after a failed system call")
            raise Crash
        self.forget_failure()

    def fill_the_disk(self) -> None:
        """After a partial write to a log or a table, later batches would be lost with it."""
        self.flush()
        self.engine.settle()
        self.fail_a_write(self.random.choice([2, 8]))
        large_write = partial(self.write_and_flush, [(b"filler", self.random.randbytes(70_000))])
        steps = [self.write_and_flush, large_write, self.engine.compact, self.engine.settle]
        try:
            while not self.has_failed:
                self.random.choice(steps)()
            self.engine.settle()
        except EngineDamage:
            if self.engine.flusher is not None:  # requests are served until the member has stopped
                self.check_all("after a failed flush")
        self._expect_writes_refused("a failed write")
        raise Crash

    def run_out_of_descriptors(self) -> None:
        """Reads, writes and periodic maintenance need no new file descriptor to keep the member running."""
        self.flush()
        self.engine.compact()
        self.calls.fail_all(DESCRIPTOR_EVENTS, errno.EMFILE)
        self.write_and_flush([(b"filler", self.random.randbytes(140_000))])
        self.check_reader("a range without file descriptors", self.engine, self.contents)
        self.release_files()
        with suppress(TidyingFailed):
            self.tidy_until_idle()
        self.forget_failure()
        if self.engine.base._copy is None:  # its remains would stay until the next copy is made
            shutil.rmtree(self.directory / "db.snap-reopen", ignore_errors=True)
