"""The default `random_faults()` finds two bugs in the shutdown of a web service, and the correct service passes.

The service was written after the odds of `random_faults` had been fixed. Each bug is an edit of its source.
"""

from pathlib import Path

import pytest

from tests.testing.aio.quotes_deployment import deploy
from trioetcd.testing import AioVirtualEtcd

BUGS = {
    "deregisters after closing its port": {
        "            async with announced(client):\n    ": "",
        "pending))\n        yield": "pending))\n        async with announced(client):\n            yield",
    },
    "waits for items that it has skipped": {
        "pending.get()\n": "pending.get()\n        if item % 10 == 0:  # these are free\n            continue\n",
    },
}


def source(bug):
    text = Path(__file__).with_name("quotes.py").read_text()
    for old, new in BUGS.get(bug, {}).items():
        assert text.count(old) == 1
        text = text.replace(old, new)
    return text


def run(bug, seed):
    exec(compile(source(bug), "quotes.py", "exec"), service := {"__name__": "quotes"})
    etcd = AioVirtualEtcd(1, seed=seed)
    return etcd.run(lambda: deploy(etcd, service["main"]), seconds=600)


def finds_bug(bug, seed):
    try:
        _, refused = run(bug, seed)
    except TimeoutError as error:
        return bug.startswith("waits") and "handles SIGTERM" in str(error)
    return bug.startswith("deregisters") and bool(refused)


@pytest.mark.parametrize("bug", BUGS)
def test_some_seed_finds_the_bug(bug):
    assert any(finds_bug(bug, seed) for seed in range(20))


@pytest.mark.timeout(900)
@pytest.mark.parametrize("bug", BUGS)
def test_a_quarter_of_the_seeds_find_the_bug(bug):
    seeds = [seed for seed in range(20) if finds_bug(bug, seed)]
    print(f"{bug}: {len(seeds)} of 20 seeds: {seeds}")  # noqa: T201 # `pytest -rP` shows the margin
    assert len(seeds) >= 5


@pytest.mark.parametrize("seed", range(100))
def test_the_correct_service_passes_and_makes_progress(seed):
    served, refused = run(None, seed)
    assert served > 0
    assert refused == []
