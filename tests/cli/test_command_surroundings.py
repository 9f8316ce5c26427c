"""Commands that an empty variable, the working directory or the order of their arguments used to mislead."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner

from trioetcd.cli import main
from trioetcd.cli.member import local_cluster


def test_a_boolean_flag_does_not_take_the_argument_after_it(monkeypatch: pytest.MonkeyPatch) -> None:
    calls = []
    monkeypatch.setattr(local_cluster, "run_cluster", lambda size, _, flags: calls.append((size, flags)))
    for line in ("--enable-ui 5", "--enable-ui false 5"):
        CliRunner().invoke(main, ["cluster", *line.split()])
    assert calls == [(5, {"enable-ui": "true"}), (5, {"enable-ui": "false"})]


def test_an_empty_backup_location_is_not_the_working_directory(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.chdir(tmp_path)
    result = CliRunner().invoke(main, ["backup", "list", ""])
    assert (result.exit_code, "the location is empty" in result.stderr) == (2, True)


@pytest.mark.process
def test_local_members_do_not_import_modules_from_the_working_directory(tmp_path: Path) -> None:
    (tmp_path / "queue.py").write_text("raise SystemExit('imported from the working directory')")
    command = [sys.executable, "-P", "-m", "trioetcd", "cluster", "1"]  # like the installed script
    with subprocess.Popen(
        command, cwd=tmp_path, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    ) as process:
        outcome = next(line for line in process.stdout if "Ctrl+C" in line or "imported from" in line)
        process.terminate()
        process.communicate(timeout=60)
    assert "Ctrl+C" in outcome
