"""Compares the write buffer, LevelDB and the engine's directory with a dict, through several lives."""

from __future__ import annotations

import gc

from tests.storage.model.engine_damage import DamageSteps
from tests.storage.model.engine_faults import FaultSteps
from tests.storage.model.engine_splits import SplitSteps
from tests.storage.model.file_calls import Killed
from tests.storage.model.scenario import Crash
from trioetcd.storage.engine import EngineDamage, TidyingFailed
from trioetcd.storage.filesystem import DiskFailure

STEPS = 70
WEIGHTS = {
    "write": 10,
    "use_buffer": 6,
    "delete_many": 4,
    "write_large_batch": 3,
    "step_flush": 12,
    "read": 10,
    "open_view": 6,
    "open_scan": 3,
    "use_reader": 10,
    "close_reader": 4,
    "compact": 3,
    "compact_in_pieces": 3,
    "compact_during_writes": 2,
    "fill_memtables_during_merge": 1,
    "tidy": 7,
    "pin_many_copies": 0.4,
    "pin_one_copy": 0.5,
    "outgrow_the_limit": 0.7,
    "race_with_merges": 2,
    "check_size": 2,
    "barrier": 4,
    "barrier_over_two_logs": 5,
    "write_synced": 2,
    "write_at_block_edge": 4,
    "install": 3,
    "send": 1,
    "receive_damaged": 1,
    "read_edge_cases": 1,
    "read_as_a_backup": 0.5,
    "parse_files": 1,
    "restart": 3,
    "crash": 3,
    "fail_sync": 2,
    "interrupt": 4,
    "fill_the_disk": 1,
    "run_out_of_descriptors": 0.7,
    "damage_a_copy": 3,
    "damage_a_new_database": 1,
}
SPLIT_WEIGHTS = {"run_earlier_release": 4, "reclaim_under_a_view": 1.5}
_BUFFER_STEPS = ("write", "write", "step_flush", "read", "open_view", "open_scan", "use_reader", "close_reader")


class EngineScenario(FaultSteps, DamageSteps, SplitSteps):
    def run(self) -> None:
        share = self.random.random()  # several tables of data make every step slow
        self.is_large = share < 0.1
        self.choose_weights(WEIGHTS | (SPLIT_WEIGHTS if share < 0.3 else {}) | {"write_many": 6 * self.is_large})
        self.start()
        while len(self.trace) < STEPS:
            try:
                self.live()
            except Crash:
                pass
            except (DiskFailure, EngineDamage, OSError, TidyingFailed, Killed):
                if not self.has_failed:
                    raise
                self.note("failed call")
            is_power_lost = not self.has_failed or self.random.random() < 0.4
            if self.has_failed:
                self.forget_failure()
                gc.collect()  # closes the databases that the interrupted code had opened
            if not is_power_lost:  # the member exits and restarts, with the page cache intact
                self.close()
                continue
            moment = self.choose_crash_moment()
            self.close()
            for engine, durable in self.other_recoveries(moment):
                self.position_of(dict(engine.range(b"", None)), durable)
            self.lose_power(moment)
        self.open()
        self.compact_in_pieces()
        self.close()

    def use_buffer(self) -> None:
        """Take many of the steps that cost almost nothing."""
        for name in self.random.choices(_BUFFER_STEPS, k=4 if self.is_large else 20):
            getattr(self, name)()

    def live(self) -> None:
        if self.random.random() < 0.1:
            self.arm_a_fault(25)
        self.open()
        if self.has_failed or self.random.random() < 0.2:
            raise Crash
        self.forget_failure()
        while len(self.trace) < STEPS:
            self.next_step()()
