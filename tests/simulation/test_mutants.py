"""The search for a planted bug is limited by seeds, so its verdict does not depend on the speed of the host."""

from itertools import count

import pytest

from tests.simulation import mutants
from tests.simulation.planted_bugs import Bug

BUG = Bug("example", "example", "correct", "wrong")
FIRST_SEED = 1000


def test_every_randomized_test_has_a_number_of_seeds():
    assert mutants.SEEDS.keys() == mutants.TESTS.keys()


@pytest.mark.parametrize(("scale", "seeds"), [(1, [2250, 30, 20]), (0.1, [225, 3, 2]), (1e-9, [1, 1, 1])])
def test_the_tests_of_an_area_divide_the_search(scale, seeds):
    plan = mutants.plan_search(BUG, mutants.ROOT / "trioetcd/raft/example.py", scale)
    assert plan == list(zip(("raft", "consensus", "simulation"), seeds, strict=True))


@pytest.mark.parametrize("seed_seconds", [0.01, 1000])
@pytest.mark.parametrize(("needed_seeds", "is_found"), [(100, True), (101, False)])
def test_fast_and_slow_hosts_reach_the_same_verdict(tmp_path, monkeypatch, seed_seconds, needed_seeds, is_found):
    module = tmp_path / "trioetcd/example.py"
    module.parent.mkdir()
    module.write_text("correct")

    def run_test(_root, _test, *arguments):
        options = {"--count": "inf", "--seconds": "60"} | dict(argument.split("=") for argument in arguments)
        seeds = min(float(options["--count"]), float(options["--seconds"]) / seed_seconds)
        fails = module.read_text() == "wrong" and seeds >= needed_seeds
        return (FIRST_SEED + needed_seeds - 1, "a symptom") if fails else None

    monkeypatch.setattr(mutants, "run_test", run_test)
    monkeypatch.setattr(mutants, "_cpu_seconds", count(step=needed_seeds * seed_seconds).__next__)
    assert mutants.hunt(BUG, tmp_path, FIRST_SEED, scale=1) == is_found
