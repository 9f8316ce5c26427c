"""The default `random_faults()` finds the bugs that need SIGTERM or distinct host names, and the fix passes."""

import pytest

from tests.harness.seeds import drawn_seeds
from tests.testing.aio.planted_deployment import BUGS, deploy
from tests.testing.planted_programs import Violation
from trioetcd.testing import AioVirtualEtcd


def run(bug, seed, *kinds, env=None):
    etcd = AioVirtualEtcd(seed=seed)
    return etcd.run(lambda: deploy(etcd, etcd.random_faults(*kinds), bug, env), seconds=600)


def finds_bug(bug, seed):
    try:
        run(bug, seed)
    except Violation:
        return True
    return False


@pytest.mark.parametrize("seed", range(5))
def test_the_first_bug_needs_a_graceful_shutdown(seed):
    others = ("kill", "pause", "partition", "pause_client", "cut_connections", "lose_response", "freeze", "crash")
    assert run("early_position", seed, *others, "compact") > 0


@pytest.mark.parametrize("seed", range(5))
def test_the_second_bug_needs_distinct_names(seed):
    assert run("key_per_host", seed, env={"HOSTNAME": "laptop"}) > 0


@pytest.mark.parametrize("bug", BUGS)
def test_some_seed_finds_the_bug(bug):
    assert any(finds_bug(bug, seed) for seed in range(20))


@pytest.mark.parametrize("bug", BUGS)
def test_a_quarter_of_the_seeds_find_the_bug(bug):
    seeds = [seed for seed in range(20) if finds_bug(bug, seed)]
    print(f"{bug}: {len(seeds)} of 20 seeds: {seeds}")  # noqa: T201 # `pytest -rP` shows the margin
    assert len(seeds) >= 5


@pytest.mark.parametrize("seed", [0, 1, *drawn_seeds()])
def test_the_corrected_service_passes_and_makes_progress(seed):
    assert run(None, seed) > 0
