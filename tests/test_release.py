"""The command that runs the long checks covers all of them, resumes, and hides no failure."""

from __future__ import annotations

import re
import subprocess
import sys

import pytest

from tests import release
from tests.__main__ import RUNNERS
from tests.harness.servers import REPOSITORY


def test_every_long_run_is_part_of_a_release():
    assert {words[0] for words in release.checks(0).values()} == RUNNERS.keys() - {"release"}


@pytest.mark.slow
@pytest.mark.parametrize("runner", sorted({words[0] for words in release.checks(0).values() if "--" in str(words)}))
def test_each_run_has_the_options_that_a_release_passes(runner):
    passed = {word for words in release.checks(0).values() if words[0] == runner for word in words if word[:2] == "--"}
    command = [sys.executable, "-m", "tests", runner, "--help"]
    usage = subprocess.run(command, cwd=REPOSITORY, capture_output=True, text=True, check=True).stdout
    assert passed <= set(re.findall(r"--[a-z-]+", usage))


@pytest.fixture
def run(tmp_path, monkeypatch):
    """Run three checks with a stand-in that fails those in `failing`. Return the result, and the checks that ran."""
    monkeypatch.setattr(release, "checks", lambda _: {name: [name] for name in ("one", "two", "three")})

    def run(*names, source="a", failing="", **options):
        (ran := tmp_path / "ran").write_text("")
        program = ("sh", "-c", f'echo "$0" >> {ran}; test "$0" != "{failing}"')
        passed = release.run_checks(tmp_path / "results", names, source=source, program=program, **options)
        return passed, ran.read_text().split()

    return run


def test_a_second_run_resumes_and_does_not_repeat_a_failure(run, capsys):
    assert run("one", "two", failing="two") == (False, ["one", "two"])
    assert run() == (False, ["three"])
    assert "FAILED" in capsys.readouterr().out.splitlines()[-3]


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("name", ["kubelet", "fuzz"])
def test_a_check_that_the_machine_cannot_run_is_skipped_by_name(tmp_path, monkeypatch, capsys, name):
    monkeypatch.setattr(release, "checks", lambda _: {name: [name]})
    (tmp_path / "atheris.py").write_text("raise ImportError")
    program = ("env", "PATH=", f"PYTHONPATH={tmp_path}", sys.executable, "-m", "tests")
    assert release.run_checks(tmp_path, [], source="a", program=program)
    assert capsys.readouterr().out.endswith(f"0 of 1 checks passed on source a; skipped: {name}\n")
    assert (tmp_path / f"{name}.log").read_text().startswith(f"SKIPPED {name}: ")


@pytest.mark.slow
def test_the_summary_separates_the_longest_name_from_its_outcome(tmp_path, capsys):
    assert release.run_checks(tmp_path, [], source="a", program=("true",))
    assert f"\n{max(release.checks(0), key=len)}  passed in " in capsys.readouterr().out


def test_a_change_of_the_source_voids_the_results_unless_they_are_kept(run, capsys):
    assert run(failing="two") == (False, ["one", "two", "three"])
    assert run("three", source="b", keeps_earlier=True) == (False, ["three"])
    assert run(source="b", keeps_earlier=True) == (True, ["two"])
    assert "(earlier source)" in capsys.readouterr().out.splitlines()[-4]
    assert run(source="b") == (True, ["one"])
