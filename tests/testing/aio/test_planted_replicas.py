"""The default `random_faults()` finds the bugs that need a frozen or crashed replica, and correct programs pass."""

import pytest

from tests.harness.seeds import drawn_seeds
from tests.testing.aio.planted_replicas import CALLS, PROGRAMS
from tests.testing.planted_programs import Violation
from trioetcd.testing.aio_virtual import AioVirtualEtcd

pytestmark = [pytest.mark.parametrize("call", CALLS), pytest.mark.parametrize("program", PROGRAMS)]

OTHER_FAULTS = ("kill", "pause", "partition", "pause_client", "cut_connections", "lose_response", "compact")


def run(program, call, seed, *kinds, is_fixed):
    etcd = AioVirtualEtcd(seed=seed)
    return etcd.run(lambda: program(etcd, etcd.random_faults(*kinds), CALLS[call], is_fixed=is_fixed), seconds=600)


def finds_bug(program, call, seed):
    try:
        run(program, call, seed, is_fixed=False)
    except Violation:
        return True
    return False


@pytest.mark.parametrize("seed", range(5))
def test_the_other_faults_do_not_show_the_bug(program, call, seed):
    assert run(program, call, seed, *OTHER_FAULTS, is_fixed=False) > 0


def test_some_seed_finds_the_bug(program, call):
    assert any(finds_bug(program, call, seed) for seed in range(20))


def test_a_quarter_of_the_seeds_find_the_bug(program, call):
    seeds = [seed for seed in range(20) if finds_bug(program, call, seed)]
    print(f"{program.__name__}, {call}: {len(seeds)} of 20 seeds: {seeds}")  # noqa: T201 # `pytest -rP` shows the margin
    assert len(seeds) >= 5


@pytest.mark.parametrize("seed", [0, 1, *drawn_seeds()])
def test_the_corrected_program_passes_and_makes_progress(program, call, seed):
    assert run(program, call, seed, is_fixed=True) > 0
