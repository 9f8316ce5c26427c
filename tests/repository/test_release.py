"""The command that runs the long checks covers all of them, fits into its time, resumes, and hides no failure."""

import re
import signal
import subprocess
import sys
from argparse import Namespace
from contextlib import closing
from itertools import count

import pytest

from tests import release
from tests.__main__ import RUNNERS
from tests.changes import ci_record, has_changed
from tests.fuzz.sources import sources_of
from tests.fuzz.targets import TARGETS
from tests.harness.samples import DIFFERS, sampled
from tests.harness.seeds import SEED_VARIABLE, drawn_seeds
from tests.harness.servers import REPOSITORY
from tests.harness.tiers import require
from tests.release_plan import (
    BUDGET_SECONDS,
    FUZZ_SECONDS,
    SHARES,
    Check,
    Lane,
    full_checks,
    routine_checks,
)
from tests.starts.cases import SUITES

FULL, ROUTINE = full_checks(0), routine_checks(0)
OPTIONS = {
    (check.words[0], word.partition("=")[0])
    for check in (*FULL.values(), *ROUTINE.values())
    for word in check.words
    if word.startswith("--")
}


def test_every_long_run_is_part_of_a_release():
    full, routine = ({check.words[0] for check in checks.values()} for checks in (FULL, ROUTINE))
    assert full == RUNNERS.keys() - {"release", "costs"}
    assert routine == full - {"simulation"}  # which `coverage` runs


@pytest.mark.slow
@pytest.mark.long(when=lambda runner: runner != "simulation")
@pytest.mark.parametrize("runner", sorted({runner for runner, _ in OPTIONS}))
def test_each_run_has_the_options_that_a_release_passes(runner):
    command = [sys.executable, "-m", "tests", runner, "--help"]
    usage = subprocess.run(command, cwd=REPOSITORY, capture_output=True, text=True, check=True).stdout
    assert {option for name, option in OPTIONS if name == runner} <= set(re.findall(r"--[a-z-]+", usage))


def planned_minutes(checks):
    """Return when the last check ends on two cores, if each takes its planned time."""
    waiting, ends, now = dict(checks), {}, 0
    while waiting or ends:
        while name := release.next_check(waiting, {one: checks[one] for one in ends}, 2):
            ends[name] = now + waiting.pop(name).minutes
        now = ends.pop(min(ends, key=ends.get))
    return now


@pytest.mark.parametrize(("needs_kubelet", "minutes_max"), [(False, 128), (True, 138)])
def test_a_routine_release_fits_into_its_time_on_two_cores(needs_kubelet, minutes_max):
    total = planned_minutes(routine_checks(0, needs_kubelet=needs_kubelet, has_ci_passed=True))
    assert total <= minutes_max, "lower BUDGET_SECONDS in tests/release_plan.py, or make a check faster"


def test_coverage_and_simulation_run_different_seeds():
    def seeds(words):
        first, count = (int(words[words.index(option) + 1]) for option in ("--seed", "--count"))
        return range(first, first + count)

    simulated = [seeds(check.words) for check in FULL.values() if check.words[0] == "simulation"]
    assert simulated
    assert not any(seed in others for seed in seeds(FULL["coverage"].words) for others in simulated)


def test_the_sampled_checks_divide_the_budget():
    seconds = [int(ROUTINE[name].words[-1].partition("=")[2]) for name in SHARES]
    assert BUDGET_SECONDS - len(SHARES) < sum(seconds) <= BUDGET_SECONDS
    assert min(seconds) >= 10


@pytest.mark.parametrize("changed", [(), ("wal", "json"), tuple(TARGETS)], ids=["none", "two", "all"])
def test_the_fuzzers_spend_their_time_on_the_changed_parsers(changed):
    checks = routine_checks(0, changed_parsers=changed)
    seconds = {name: int(checks[f"fuzz {name}"].words[-1].partition("=")[2]) for name in TARGETS}
    assert min(seconds.values()) > 0  # libFuzzer takes zero for no limit
    assert {name for name in TARGETS if seconds[name] > 5} == set(changed)
    assert not changed or FUZZ_SECONDS - len(changed) < sum(seconds.values()) <= FUZZ_SECONDS


@pytest.mark.slow
def test_a_parser_consists_of_the_files_that_its_samples_run():
    sources = {name: sources_of(name) for name in TARGETS}
    assert all(sources.values())
    assert "trioetcd/peer/framing.py" in sources["peer_frames"] - sources["wal"]


def test_the_long_tests_draw_their_seeds_from_the_seed_of_the_release(monkeypatch):
    assert routine_checks(7)["long-tests"].words == ("long-tests", "--seed", "7")
    drawn = []
    for seed in "778":
        monkeypatch.setenv(SEED_VARIABLE, seed)
        drawn.append(drawn_seeds())
    assert drawn[0] == drawn[1] != drawn[2]


def test_a_routine_check_is_either_the_full_one_or_declared_as_a_sample():
    assert not any(check.sample for check in FULL.values())
    assert all(check.sample or check == FULL[name] for name, check in ROUTINE.items())
    other_seed = routine_checks(1)
    assert all(check.words != other_seed[name].words for name, check in ROUTINE.items() if check.sample)


def test_the_full_checks_compare_the_starts_after_they_have_rewritten_the_table():
    names = [name for name, check in FULL.items() if check.words[0] == "starts"]
    assert names[: len(SUITES)] == [f"starts {name}" for name in SUITES]


def test_a_routine_release_leaves_out_only_an_unchanged_image_and_what_ci_has_run():
    assert ROUTINE.keys() - routine_checks(0, needs_kubelet=False).keys() == {"kubelet"}
    assert ROUTINE.keys() - routine_checks(0, has_ci_passed=True).keys() == {"python 3.15"}


@pytest.fixture
def commit(tmp_path):
    """Return a function that commits all files of a new repository in `tmp_path`, and returns the commit."""

    def git(*words):
        identity = ("-c", "user.name=test", "-c", "user.email=test@example.com", "-c", "commit.gpgsign=false")
        return subprocess.check_output([require("git"), *identity, *words], cwd=tmp_path, text=True).strip()

    def commit():
        git("add", ".")
        git("commit", "--allow-empty", "--message=test")
        return git("rev-parse", "HEAD")

    git("init", "--quiet")
    return commit


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        ("echo 'image: trioetcd:1.10.0' > contrib/a; touch other", False),
        ("echo 'image: other/trioetcd:1.10.0' > contrib/a", True),
        ("chmod +x contrib/a", True),
        ("rm contrib/a", True),
        ("touch contrib/b", True),
        ("touch contrib/b; git add .", True),
    ],
)
def test_every_change_counts_except_the_tag_of_the_image(tmp_path, commit, change, expected):
    (tmp_path / "contrib").mkdir()
    (tmp_path / "contrib/a").write_text("image: trioetcd:1.9.0\n")
    since = commit()
    subprocess.run(["sh", "-ec", change], cwd=tmp_path, check=True)
    assert has_changed(["contrib/*"], tmp_path, since) is expected
    assert has_changed(["contrib/*"], tmp_path, "1" * 40)


def test_a_result_of_ci_counts_only_for_an_unmodified_tree_of_the_same_commit(tmp_path, commit):
    commit()
    first = ci_record(tmp_path)
    (tmp_path / "new").touch()
    assert ci_record(tmp_path) is None
    commit()
    assert None is not first != ci_record(tmp_path) is not None


def test_a_sample_depends_on_its_seed_and_stops_at_its_time(capsys):
    def sample(seconds, seed=1):
        return list(sampled(range(100), Namespace(sample_seconds=seconds, sample_seed=seed), count(1).__next__))

    assert sample(None) == list(range(100))
    assert sample(5) == sample(10)[:5] != sample(5, seed=2)
    assert sorted(sample(1000)) == list(range(100))
    assert len(sample(0)) == 1
    assert capsys.readouterr().out.splitlines() == [f"Sampled {number} of 100 cases" for number in (5, 10, 5, 100, 1)]


class StandIn:
    """A process that ends when it has been polled once for each of its minutes."""

    def __init__(self, name, check, running):
        self.returncode, self._name, self._left, self._running = None, name, check.minutes, running
        running[name] = check.lane

    def poll(self):
        self._left -= 1
        if self._left <= 0:
            self.kill()
        return self.returncode

    def kill(self):
        self.returncode = 0
        del self._running[self._name]

    def wait(self, timeout=None):
        if self.returncode is None:
            raise subprocess.TimeoutExpired(self._name, timeout)
        return self.returncode


@pytest.mark.parametrize("jobs", [1, 2, 4])
def test_checks_share_the_machine_as_their_lanes_allow(monkeypatch, jobs):
    monkeypatch.setattr(release, "_POLL_SECONDS", 0)
    running, seen = {}, []

    def start(name):
        process = StandIn(name, ROUTINE[name], running)
        seen.append(list(running.values()))
        return process

    assert sorted(name for name, *_ in release.run_in_lanes(ROUTINE, start, jobs)) == sorted(ROUTINE)
    assert max(map(len, seen)) == jobs
    assert all(len(lanes) == 1 for lanes in seen if Lane.ALONE in lanes)
    assert max(lanes.count(Lane.REAL_TIME) for lanes in seen) == 1
    assert any(Lane.REAL_TIME in lanes and Lane.BACKGROUND in lanes for lanes in seen) == (jobs > 1)


def test_an_interruption_ends_the_running_checks():
    checks, running = {"short": Check((), minutes=1), "long": Check((), minutes=9)}, {}
    ended = release.run_in_lanes(checks, lambda name: StandIn(name, checks[name], running), 2)
    assert (next(ended)[0], [*running]) == ("short", ["long"])
    ended.close()
    assert not running


def test_an_interrupted_check_may_finish_its_cleanup(tmp_path):
    """Ctrl-C reaches the runner and its checks at the same time."""
    scripts = {
        "short": "echo",
        "long": "trap 'sleep 0.2; touch cleaned; exit' TERM; echo; while :; do sleep 0.05; done",
    }
    processes = {}

    def start(name):
        processes[name] = subprocess.Popen(["sh", "-c", scripts[name]], cwd=tmp_path, stdout=subprocess.PIPE)
        with processes[name].stdout as output:
            output.readline()
        return processes[name]

    with closing(release.run_in_lanes(dict.fromkeys(scripts, Check(())), start, 2)) as ended:
        assert next(ended)[0] == "short"
        processes["long"].send_signal(signal.SIGTERM)
    assert (tmp_path / "cleaned").exists()


def test_two_programs_run_at_the_same_time(tmp_path):
    """Each waits for the file of the other."""
    script = 'cd "$0"; touch $1; for _ in $(seq 600); do test -e $2 && exit; sleep 0.1; done; exit 1'
    checks = {"a": Check(("a", "b"), Lane.REAL_TIME), "b": Check(("b", "a"))}
    assert release.run_checks(tmp_path, checks, [], source="a", program=("sh", "-c", script, tmp_path))


@pytest.fixture
def run(tmp_path):
    """Run three checks with a stand-in that fails those in `failing`. Return the result, and the checks that ran."""

    def run(*names, source="a", failing="", sample="", **options):
        (ran := tmp_path / "ran").write_text("")
        checks = {"one": Check(("one",), sample=sample), "two": Check(("two",)), "three": Check(("three",))}
        program = ("sh", "-c", f'echo "$1" >> "$0"; echo Sampled 3 of 9 cases; test "$1" != "{failing}"', ran)
        passed = release.run_checks(tmp_path, checks, names, source=source, jobs=1, program=program, **options)
        return passed, ran.read_text().split()

    return run


def test_a_second_run_resumes_and_does_not_repeat_a_failure(run, capsys):
    assert run("one", "two", failing="two") == (False, ["one", "two"])
    assert run() == (False, ["three"])
    assert "FAILED" in capsys.readouterr().out.splitlines()[-3]


def test_a_sample_is_named_in_the_summary_and_does_not_count_as_the_full_check(run, capsys):
    assert run(sample="5 CPU-seconds") == (True, ["one", "two", "three"])
    assert capsys.readouterr().out.splitlines()[-3:-1] == [
        "These checks ran only a sample:",
        "  one    5 CPU-seconds: 3 of 9 cases",
    ]
    assert run(failing="one") == (False, ["one"])
    assert run(sample="5 CPU-seconds") == (True, [])
    assert run() == (False, [])


def test_the_summary_counts_the_sampled_cells_that_differ_from_the_table(tmp_path, capsys):
    program = ("sh", "-c", f"echo {DIFFERS} busy/III; echo {DIFFERS} busy/ILI; echo Sampled 3 of 9 cases")
    assert release.run_checks(tmp_path, {"starts": Check(("starts",), sample="5 s")}, [], source="a", program=program)
    assert "  starts  5 s: 3 of 9 cases; review the 2 that differ in its log\n" in capsys.readouterr().out


@pytest.mark.slow(unless={"name": "fuzz"})
@pytest.mark.parametrize("name", ["kubelet", "fuzz"])
def test_a_check_that_the_machine_cannot_run_is_skipped_by_name(tmp_path, capsys, name):
    (tmp_path / "atheris.py").write_text("raise ImportError")
    program = ("env", "PATH=", f"PYTHONPATH={tmp_path}", sys.executable, "-m", "tests")
    assert release.run_checks(tmp_path, {name: Check((name,), Lane.ALONE)}, [], source="a", program=program)
    assert capsys.readouterr().out.endswith(f"0 of 1 checks passed on source a; skipped: {name}\n")
    assert (tmp_path / f"{name}.log").read_text().startswith(f"SKIPPED {name}: ")


def test_the_summary_separates_the_longest_name_from_its_outcome(capsys):
    release.print_summary(FULL, {name: {"passed": True, "seconds": 1, "source": "a"} for name in FULL}, [], "a")
    assert f"\n{max(FULL, key=len)}  passed in " in capsys.readouterr().out


def test_a_change_of_the_source_voids_the_results_unless_they_are_kept(run, capsys):
    assert run(failing="two") == (False, ["one", "two", "three"])
    assert run("three", source="b", keeps_earlier=True) == (False, ["three"])
    assert run(source="b", keeps_earlier=True) == (True, ["two"])
    assert "(earlier source)" in capsys.readouterr().out.splitlines()[-4]
    assert run(source="b") == (True, ["one"])


def test_the_pinned_versions_are_part_of_the_source(tmp_path):
    (tmp_path / "constraints.txt").write_text("trio==1")
    before = release.source_digest(tmp_path)
    (tmp_path / "constraints.txt").write_text("trio==2")
    assert release.source_digest(tmp_path) != before
