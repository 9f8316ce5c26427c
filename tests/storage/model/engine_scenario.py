"""Compares the write buffer, LevelDB and the engine's directory with a dict, through several lives."""

import gc

from tests.storage.model.engine_damage import DamageSteps
from tests.storage.model.engine_faults import FaultSteps
from tests.storage.model.engine_splits import SplitSteps
from tests.storage.model.file_calls import Killed
from tests.storage.model.scenario import Crash
from trioetcd.storage.disk.filesystem import DiskFailure
from trioetcd.storage.engine import EngineDamage, TidyingFailed

STEPS = 70
_COMMON = {"write": 3, "step_flush": 3, "write_and_flush": 3, "delete_many": 1, "read": 1, "compact": 0.7, "crash": 0.7}
_READERS = {"open_view": 4, "open_scan": 2, "use_reader": 4, "close_reader": 2}
AREAS = {
    "buffer": {"use_buffer": 30, "write_large_batch": 5, "read": 5, "read_as_a_backup": 1, "send": 1, **_READERS},
    "logs": {
        "barrier": 4,
        "barrier_over_two_logs": 8,
        "write_synced": 2,
        "write_at_block_edge": 3,
        "restart": 3,
        "fail_sync": 2,
        "interrupt": 2,
        "fill_the_disk": 1.5,
        "write_large_batch": 2,
        "race_with_merges": 1,
    },
    "merges": {
        "compact": 3,
        "compact_in_pieces": 2,
        "compact_during_writes": 3,
        "fill_memtables_during_merge": 2,
        "race_with_merges": 3,
        "reclaim_the_last_level": 2,
        "check_size": 2,
        "fill_the_disk": 1,
        "restart": 1,
        **_READERS,
    },
    "space": {
        "tidy": 10,
        "outgrow_the_limit": 2,
        "pin_many_copies": 1,
        "pin_one_copy": 1,
        "check_size": 2,
        "run_out_of_descriptors": 1,
        "race_with_merges": 1,
        "fail_sync": 1,
        "interrupt": 2,
        **_READERS,
    },
    "transfers": {
        "install": 10,
        "interrupt": 8,
        "fail_sync": 4,
        "receive_damaged": 1,
        "send": 1,
        "read_edge_cases": 2,
        "restart": 2,
        "tidy": 1,
        "open_view": 1,
        "open_scan": 1,
    },
    "damage": {"damage_a_copy": 12, "damage_a_new_database": 2, "barrier_over_two_logs": 2, "restart": 1, "compact": 2},
    "splits": {
        "open_split_tables": 12,
        "run_earlier_release": 1.5,
        "reclaim_under_a_view": 1.5,
        "parse_files": 5,
        "write_at_block_edge": 2,
    },
}
"""A seed gives most of its steps to one area, so that states which need several related steps become common."""
_DURABLE = ("logs", "space", "transfers", "splits")  # the areas that are worth several power losses per crash
_BUFFER_STEPS = ("write", "write", "step_flush", "read", "open_view", "open_scan", "use_reader", "close_reader")


class EngineScenario(FaultSteps, DamageSteps, SplitSteps):
    def run(self, area: str) -> None:
        self.area = area
        self.is_large = self.random.random() < 0.07  # several tables of data make every step slow
        self.step_count = STEPS // (3 if area == "splits" or self.is_large else 1)
        others = {name: 0.05 for weights in AREAS.values() for name in weights if name not in AREAS["splits"]}
        self.choose_weights(others | _COMMON | AREAS[area] | {"write_many": 6 * self.is_large})
        self.start()
        while len(self.trace) < self.step_count:
            try:
                self.live()
            except Crash:
                pass
            except DiskFailure, EngineDamage, OSError, TidyingFailed, Killed:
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
            for engine, durable in self.other_recoveries(moment) if area in _DURABLE else ():
                self.position_of(dict(engine.range(b"", None)), durable)
            self.lose_power(moment)
        self.open()
        if area in ("merges", "splits"):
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
        while len(self.trace) < self.step_count:
            self.next_step()()
