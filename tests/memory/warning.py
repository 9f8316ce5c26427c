"""A member warns of its live keys at the numbers in the manual, while it can still delete them all at once."""
# ruff: noqa: T201

from __future__ import annotations

import os
import time
from base64 import b64encode
from concurrent.futures import ThreadPoolExecutor

from tests.harness.calls import call, wait_for
from tests.harness.servers import Server, running
from tests.memory.members import limited_members, used_mib
from tests.memory.workloads import OPERATIONS
from trioetcd.node.space.memory_monitor import INTERVAL_SECONDS

_CASES = [(256, 1000, 29_000), (512, 1000, 96_000), (256, 32, 182_000), (512, 32, 603_000)]
"""The limit in MiB, the size of a key, and the number of keys at which the warning starts."""
_VALUE_BYTES = 300  # enough to fill the cache and the in-memory log
_SECONDS_MAX = 600


def check_warning() -> None:
    for limit_mib, key_bytes, count in _CASES:
        with limited_members(1, limit_mib << 20, None) as ((member,), _), running(member):
            total = count * 102 // 100
            _put(member, range(count), key_bytes)
            time.sleep(2 * INTERVAL_SECONDS)
            assert not _has_warned(member), "the warning came too early"
            _put(member, range(count, total), key_bytes)
            wait_for(lambda member=member: _has_warned(member) or None, "the warning", seconds_max=60)
            peak_mib = _peak_of_deletion(member, total)
            print(f"Deleted {total:,} keys of {key_bytes} bytes, with {peak_mib} of {limit_mib} MiB", flush=True)


def _has_warned(member: Server) -> bool:
    return "live keys may outgrow" in member.log_path.read_text()


def _put(member: Server, numbers: range, key_bytes: int) -> None:
    def random_text(size: int) -> str:
        return b64encode(os.urandom(size)).decode()

    for first in numbers[::OPERATIONS]:
        keys = (b"%032d" % number + os.urandom(key_bytes - 32) for number in range(first, numbers.stop)[:OPERATIONS])
        puts = [{"request_put": {"key": b64encode(key).decode(), "value": random_text(_VALUE_BYTES)}} for key in keys]
        call(member, "/v3/kv/txn", {"success": puts}, seconds_max=60)


def _peak_of_deletion(member: Server, count: int) -> int:
    def delete() -> None:
        response = call(member, "/v3/kv/deleterange", {"key": "AA==", "range_end": "AA=="}, seconds_max=_SECONDS_MAX)
        assert int(response["deleted"]) == count
        # The tombstones are written after the response. A physical compaction waits for them.
        call(member, "/v3/kv/compaction", {"revision": 2, "physical": True}, seconds_max=_SECONDS_MAX)

    peak_mib = 0
    with ThreadPoolExecutor(1) as pool:
        deletion = pool.submit(delete)
        while not deletion.done():
            peak_mib = max(peak_mib, used_mib(member))
            time.sleep(0.02)
    deletion.result()
    return peak_mib
