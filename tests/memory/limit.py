"""A member with the image's settings takes twice as many revisions as its memory limit can hold, and restarts."""
# ruff: noqa: T201

from __future__ import annotations

import mmap
import sys
import time
from base64 import b64encode
from itertools import islice
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.harness.calls import call, status
from tests.harness.cgroups import child_cgroup, joining_command, own_cgroups
from tests.harness.releases import earlier_command, extract_earlier_version
from tests.harness.servers import Server, lone_member, running
from tests.harness.tiers import Unavailable
from tests.memory.workloads import OPERATIONS, Workload

_ON_DISK = "/var/tmp"  # files on a tmpfs would count as the member's memory


def check_limit(workload: Workload, limit_bytes: int, release: str | None) -> None:
    if sys.platform != "linux" or not (parents := [*own_cgroups({"memory"}).values()]):
        raise Unavailable("the check needs cgroup v1, with a writable hierarchy for memory")
    limits = {"memory.limit_in_bytes": str(limit_bytes), "memory.swappiness": "0"}
    with TemporaryDirectory(dir=_ON_DISK) as folder, child_cgroup(parents[0], limits) as group:
        member = lone_member("trioetcd", Path(folder), extra=["--compact-when-full"])
        member.wrapper = joining_command([group])
        if release is not None:
            member.use_program(earlier_command(extract_earlier_version(Path(folder, "release"), release)))
        with running(member):
            try:
                _write(member, workload, 2 * limit_bytes // workload.revision_bytes)
                _restart(member)
            finally:
                lines = [line for line in member.log_path.read_text().splitlines() if "memory" in line]
                print(*lines[:2], *lines[-1:], (group / "memory.oom_control").read_text(), sep="\n")
                print(sum("compacted the oldest" in line for line in lines), "compactions")
        assert "history may outgrow" in lines[0], "no warning came before the first compaction"


def _write(member: Server, workload: Workload, revisions: int) -> None:
    """No request is retried."""
    written = peak_mib = 0
    try:
        for puts, deletes in islice(workload.transactions(), revisions // OPERATIONS + 2):
            operations = [{"request_put": {"key": b64encode(key).decode()}} for key in puts]
            operations += [{"request_delete_range": {"key": b64encode(key).decode()}} for key in deletes]
            call(member, "/v3/kv/txn", {"success": operations}, seconds_max=60)
            written += len(operations)
            peak_mib = max(peak_mib, _used_mib(member))
    finally:
        print(f"Wrote {written:,} of {revisions:,} revisions, with at most {peak_mib} MiB", flush=True)


def _restart(member: Server) -> None:
    recent = {"key": "AA==", "range_end": "AA==", "revision": int(status(member)["header"]["revision"]) - 50}
    before = call(member, "/v3/kv/range", recent, seconds_max=60)
    member.kill()
    began = time.monotonic()
    member.spawn()
    member.wait_ready(600)
    after = call(member, "/v3/kv/range", recent, seconds_max=60)
    assert (after["header"]["revision"], after["kvs"]) == (before["header"]["revision"], before["kvs"])
    call(member, "/v3/kv/put", {"key": "YQ=="}, seconds_max=60)
    print(f"Restarted after SIGKILL in {time.monotonic() - began:.0f} s, with {_used_mib(member)} MiB")


def _used_mib(member: Server) -> int:
    resident, of_files = map(int, Path(f"/proc/{member.pid}/statm").read_text().split()[1:3])
    return (resident - of_files) * mmap.PAGESIZE >> 20
