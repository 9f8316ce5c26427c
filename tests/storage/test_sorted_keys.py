"""`SortedKeys` behaves like a sorted list while its parts split."""

from __future__ import annotations

from random import Random

import pytest

from trioetcd.storage.containers import SortedKeys


@pytest.mark.parametrize("seed", range(10))
def test_order_and_positions_survive_splits(seed, monkeypatch) -> None:
    monkeypatch.setattr(SortedKeys, "DEFAULT_LOAD_FACTOR", 4)
    random, keys, model = Random(seed), SortedKeys(), []
    for step in range(40):
        added = [bytes([random.randint(step // 2, step)]) + random.randbytes(8) for _ in range(random.randrange(30))]
        for key in added:
            keys.add(key)
        model = sorted(model + added)
        keys._check()
        assert list(keys) == model
        start, end, limit = bytes([random.randrange(20)]), bytes([random.randrange(40)]), random.randrange(50)
        assert keys.between(start, end, limit) == [key for key in model if start <= key < end][:limit]
        if added and random.random() < 0.3:  # builds the positional index
            assert keys.bisect_left(added[0]) == model.index(added[0])
