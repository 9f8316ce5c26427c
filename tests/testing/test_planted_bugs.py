"""The default `random_faults()` finds common bugs in a few seeds, and correct programs pass."""

from contextlib import nullcontext

import pytest

from tests.harness.seeds import drawn_seeds
from tests.testing.planted_programs import PROGRAMS, Violation
from trioetcd.testing.aio_virtual import AioVirtualEtcd

pytestmark = pytest.mark.parametrize("program", PROGRAMS)


def run(program, seed, *, is_fixed, has_faults=True):
    etcd = AioVirtualEtcd(seed=seed)
    return etcd.run(
        lambda: program(etcd.random_faults() if has_faults else nullcontext(), is_fixed=is_fixed), seconds=600
    )


def finds_bug(program, seed):
    try:
        run(program, seed, is_fixed=False)
    except Violation:
        return True
    return False


def test_the_bug_does_not_show_without_faults(program):
    assert run(program, 0, is_fixed=False, has_faults=False) > 20


def test_some_seed_finds_the_bug(program):
    assert any(finds_bug(program, seed) for seed in range(20))


def test_a_quarter_of_the_seeds_find_the_bug(program):
    seeds = [seed for seed in range(20) if finds_bug(program, seed)]
    print(f"{program.__name__}: {len(seeds)} of 20 seeds: {seeds}")  # noqa: T201 # `pytest -rP` shows the margin
    assert len(seeds) >= 5


@pytest.mark.parametrize("seed", [0, 1, *drawn_seeds()])
def test_the_corrected_program_passes_and_makes_progress(program, seed):
    assert run(program, seed, is_fixed=True) > 0
