"""A short run of `fault_run`, and a check that its Porcupine model rejects wrong histories."""

from __future__ import annotations

import json
import subprocess

import pytest

from tests.harness.programs import program
from tests.process import fault_run

pytestmark = pytest.mark.process


def test_a_history_across_a_kill_is_linearizable(tmp_path, capfd, monkeypatch):
    monkeypatch.setattr(fault_run, "KINDS", ("kill",))
    fault_run.run(tmp_path, seconds=1, seed=1)
    output = capfd.readouterr().out
    assert "are linearizable" in output
    assert " 0 keys" not in output


@pytest.mark.parametrize(
    ("has_failed", "found", "is_legal"),
    [(False, "new", True), (False, "", False), (True, "", True), (True, "new", True), (True, "other", False)],
)
def test_the_checker_rejects_lost_and_invented_writes(has_failed, found, is_legal):
    put = {"Kind": "put", "Value": "new", "Call": 1, "Return": 2, "Failed": has_failed}
    get = {"Kind": "get", "Found": found, "Call": 3, "Return": 4}
    history = json.dumps(put) + json.dumps(get)
    done = subprocess.run([program("porcupine")], input=history, capture_output=True, text=True, check=False)
    assert (done.returncode, "Illegal" in done.stderr) == (0 if is_legal else 1, not is_legal)
