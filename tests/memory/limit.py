"""A member with default flags takes twice as many revisions as its memory limit can hold, and restarts."""
# ruff: noqa: T201

import time
from base64 import b64encode
from itertools import islice

from tests.harness.calls import call, status
from tests.harness.servers import Server, running
from tests.memory.members import limited_members, used_mib
from tests.memory.workloads import OPERATIONS, Workload


def check_limit(workload: Workload, limit_bytes: int, release: str | None) -> None:
    with limited_members(1, limit_bytes, release, *(["--compact-when-full"] if release else [])) as ((member,), _):
        with running(member):
            try:
                _write(member, workload, 2 * limit_bytes // workload.revision_bytes)
                _restart(member)
            finally:
                lines = [line for line in member.log_path.read_text().splitlines() if "memory" in line]
                print(*lines[:2], *lines[-1:], sep="\n")
                print(sum("compacted the oldest" in line for line in lines), "compactions")
        assert "approaching the memory quota" in lines[0], "no warning came before the first compaction"


def _write(member: Server, workload: Workload, revisions: int) -> None:
    """No request is retried."""
    written = peak_mib = 0
    try:
        for puts, deletes in islice(workload.transactions(), revisions // OPERATIONS + 2):
            operations = [{"request_put": {"key": b64encode(key).decode()}} for key in puts]
            operations += [{"request_delete_range": {"key": b64encode(key).decode()}} for key in deletes]
            call(member, "/v3/kv/txn", {"success": operations}, seconds_max=60)
            written += len(operations)
            peak_mib = max(peak_mib, used_mib(member))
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
    print(f"Restarted after SIGKILL in {time.monotonic() - began:.0f} s, with {used_mib(member)} MiB")
