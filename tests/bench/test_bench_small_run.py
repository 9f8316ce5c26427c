"""A short benchmark run against a real member produces results and a report."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.harness.servers import REPOSITORY

pytestmark = pytest.mark.process


def test_the_benchmark_command_measures_a_running_member(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "bench", "load", "--servers=trioetcd", "--rounds=1", "--turns=1", "--seconds=0.3"]
    done = subprocess.run(
        [*command, f"--out={tmp_path}"],
        cwd=REPOSITORY,
        capture_output=True,
        text=True,
        timeout=100,
        check=False,
    )
    assert done.returncode == os.EX_OK, done.stdout + done.stderr
    load = json.loads((tmp_path / "load.json").read_text())
    samples = load["samples"]["trioetcd"]
    assert [call for call, (turn,) in samples.items() if turn["rate"] > 0 and turn["cpu_us"] > 0] == [
        "put",
        "range",
        "txn",
    ]
    (watch,) = load["watches"]["trioetcd"]["watch"]
    assert watch["cpu_us"] > 0
    assert 0 < watch["p50_ms"] <= watch["p99_ms"]
    assert "load took" in done.stdout
