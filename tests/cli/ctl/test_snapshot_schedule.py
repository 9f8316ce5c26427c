"""`snapshot save --every` reports its last success, so that it cannot stop unnoticed."""

import re
import subprocess
import sys
from pathlib import Path

import pytest
import trio
from click.testing import CliRunner

from tests.harness.calls import wait_for
from tests.harness.servers import free_ports
from tests.harness.wire import Connection
from trioetcd.cli import main
from trioetcd.cli.ctl.snapshot import ScheduleStatus
from trioetcd.testing import MemoryServer


@pytest.mark.process
def test_the_metrics_follow_success_and_failure(tmp_path: Path) -> None:
    (port,), folder = free_ports(1), tmp_path / "snapshots"
    folder.mkdir()

    def shows(*, is_failing: bool) -> float | None:
        """Return the age of the last snapshot, once both pages agree with `is_failing`."""
        with Connection(("127.0.0.1", port)) as http:
            health, page = http.request("GET", "/health").status, http.request("GET", "/metrics").body.decode()
        values = dict(re.findall(r"^trioetcd_backup_snapshot_(\w+) (\S+)$", page, re.MULTILINE))
        is_shown = (health, float(values["failed"])) == ((503, 1) if is_failing else (200, 0))
        return float(values["age_seconds"]) if is_shown else None

    with MemoryServer() as server:
        flags = ["--every=1s", f"--endpoints={server.endpoints[0]}", f"--listen-metrics-urls=http://127.0.0.1:{port}"]
        line = [sys.executable, "-m", "trioetcd", "snapshot", "save", folder / "a.snap", *flags]
        with subprocess.Popen(line, stdout=subprocess.PIPE) as process:
            try:
                assert process.stdout.readline().startswith(b"Snapshot saved")
                assert wait_for(lambda: shows(is_failing=False), "a success", seconds_max=120) < 120
                folder.rename(tmp_path / "gone").with_name("snapshots").touch()
                assert 0 < wait_for(lambda: shows(is_failing=True), "a failure", seconds_max=120) < 240
            finally:
                process.terminate()


async def test_an_attempt_that_never_ends_counts_as_a_failure(autojump_clock) -> None:
    status = ScheduleStatus(every_seconds=60)
    await trio.sleep(119)
    assert (status.problem, status.age_seconds) == ("", float("inf"))
    await trio.sleep(2)
    assert "two intervals" in status.problem
    status.note_success()
    assert (status.problem, status.age_seconds) == ("", 0)


def test_metrics_need_a_schedule() -> None:
    done = CliRunner().invoke(main, ["snapshot", "save", "a.snap", "--listen-metrics-urls=http://127.0.0.1:1"])
    assert (done.exit_code, "--listen-metrics-urls requires --every" in done.output) == (128, True)
