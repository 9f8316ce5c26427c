"""Large deletions come back completely under a real memory limit, and at a cost that follows their size."""
# ruff: noqa: T201

import os
import shlex
import subprocess
import sys
import zlib
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from tests.harness.calls import call, wait_for
from tests.harness.servers import Server, running
from tests.memory.filling import JOBS, SECONDS_MAX, metric, puts, revision_of, write
from tests.memory.members import limited_members
from trioetcd.client import blocking

_LIMIT_BYTES, _QUOTA_BYTES = 256 << 20, 128 << 20
_KEYS = 400_000
_INDEX_BYTES = 152  # for each key, in addition to its name
_GROWTH_MAX = 13
_WAYS = {
    "undo": "{trioetcd} undo {revision}",
    "the pipe": "{trioetcd} export --rev {before} --prefix jobs/ | {trioetcd} import --only-missing",
    "restore-prefix": "{trioetcd} backup restore-prefix backups jobs/ --yes | tail -n 2",
}
_MEASURED = """
import atexit, pathlib, re, runpy, time
status = pathlib.Path("/proc/self/status")
atexit.register(lambda: print(time.process_time(), re.search(r"VmHWM:\\s*(\\d+)", status.read_text())[1]))
runpy.run_module("trioetcd", run_name="__main__")
"""


class _Cost(NamedTuple):
    command_seconds: float
    member_seconds: float
    peak_mib: int


def check_repair(percents: Sequence[int], release: str | None) -> None:
    for percent in percents:
        with limited_members(1, _LIMIT_BYTES, release) as ((member,), _), running(member):
            key_bytes = _QUOTA_BYTES * percent // 100 // _KEYS - _INDEX_BYTES
            assert write(member, puts(b"jobs/", range(_KEYS), key_bytes=key_bytes, value_bytes=16)) == _KEYS
            share = metric(member, "trioetcd_memory_charged_bytes") / _QUOTA_BYTES
            print(f"{_KEYS:,} keys take {share:.0%} of the quota", flush=True)
            assert abs(100 * share - percent) < 3
            expected = _contents(member)
            _back_up(member)
            for way, command in _WAYS.items():
                revision = _delete(member)
                _shell(member, command, revision=revision, before=revision - 1).check_returncode()
                compactions = member.log_path.read_text().count("compacted the oldest")
                found = _contents(member)
                print(f"{percent}%, {way}: {found[0]:,} keys are back; {compactions} compactions so far", flush=True)
                assert found == expected
                call(member, "/v3/kv/compaction", {"revision": revision_of(member), "physical": True}, seconds_max=600)


def check_growth() -> None:
    _undo(600, 100_000, _LIMIT_BYTES)
    small, large = (_undo(2800, value_bytes) for value_bytes in (10_000, 100_000))
    assert large.peak_mib < small.peak_mib + 25, "the values have grown by 240 MiB"
    small, large = (_undo(keys, 16) for keys in (100_000, 1_000_000))
    factors = large.command_seconds / small.command_seconds, large.member_seconds / small.member_seconds
    print("Ten times the keys cost the command {:.1f} and the member {:.1f} times the CPU time".format(*factors))
    assert max(factors) <= _GROWTH_MAX


def _undo(keys: int, value_bytes: int, limit_bytes: int = 0) -> _Cost:
    with limited_members(1, limit_bytes, None) as ((member,), _), running(member):
        size = min(128, 1_000_000 // value_bytes)
        assert write(member, puts(b"jobs/", range(keys), value_bytes=value_bytes), size) == keys
        revision = _delete(member)
        if value_bytes > 16:
            listing = _shell(member, "{trioetcd} history jobs/ --prefix --deletions", stdout=subprocess.PIPE)
            assert listing.stdout.startswith(f"{revision}\t{keys:,} keys\t")
        before = _cpu_seconds(member)
        command = [sys.executable, "-c", _MEASURED, "undo", str(revision), f"--endpoints={member.client_url}"]
        seconds, peak_kib = subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout.split()
        cost = _Cost(round(float(seconds), 1), round(_cpu_seconds(member) - before, 1), int(peak_kib) >> 10)
        assert int(call(member, "/v3/kv/range", JOBS | {"count_only": True}, seconds_max=SECONDS_MAX)["count"]) == keys
    print(f"{keys:,} keys of {value_bytes:,} bytes: {cost}", flush=True)
    return cost


def _delete(member: Server) -> int:
    """The request of a large deletion can time out before the member has applied it."""
    revision = revision_of(member) + 1
    _shell(member, "{trioetcd} del jobs/ --prefix --command-timeout 10m")
    wait_for(lambda: revision_of(member) == revision or None, "the deletion", seconds_max=SECONDS_MAX)
    return revision


def _back_up(member: Server) -> None:
    def is_complete() -> bool | None:
        listing = _shell(member, "{trioetcd} backup list backups 2>&1", stdout=subprocess.PIPE)
        return f"revisions {revision_of(member)}" in listing.stdout or None

    command = [
        *_program(member),
        "backup",
        "run",
        str(member.directory / "backups"),
        f"--endpoints={member.client_url}",
    ]
    with subprocess.Popen(command, stderr=subprocess.DEVNULL) as job:
        try:
            wait_for(is_complete, "the backup", seconds_max=900, every=10)
        finally:
            job.terminate()


def _program(member: Server) -> list[str]:
    return member.command[: member.command.index("serve")]


def _shell(member: Server, line: str, *, stdout: int | None = None, **fields: int) -> subprocess.CompletedProcess[str]:
    command = ["bash", "-o", "pipefail", "-c", line.format(trioetcd=shlex.join(_program(member)), **fields)]
    variables = os.environ | {"ETCDCTL_ENDPOINTS": member.client_url, "TMPDIR": str(member.directory)}
    return subprocess.run(command, cwd=member.directory, env=variables, stdout=stdout, text=True, check=False)


def _contents(member: Server) -> tuple[int, int]:
    """Return the number of keys, and their checksum."""
    count = checksum = 0
    with blocking.connect(member.client_url, retry_seconds=SECONDS_MAX) as client:
        for pair in client.scan("jobs/", prefix=True):
            count, checksum = count + 1, zlib.crc32(pair.key + pair.value, checksum)
    return count, checksum


def _cpu_seconds(member: Server) -> float:
    fields = Path(f"/proc/{member.pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")
