"""Keys that are added many at a time are where `SortedList` would have them."""

from __future__ import annotations

from random import Random

import pytest

from trioetcd.storage.mvcc.untracked import SortedKeys


@pytest.mark.parametrize("seed", range(10))
def test_parts_split_and_places_stay_right(seed, monkeypatch) -> None:
    monkeypatch.setattr(SortedKeys, "DEFAULT_LOAD_FACTOR", 4)
    random, keys, model = Random(seed), SortedKeys(), []
    for step in range(40):
        added = [bytes([random.randint(step // 2, step)]) + random.randbytes(8) for _ in range(random.randrange(30))]
        for key in added:
            keys.add(key)
        model = sorted(model + added)
        keys._check()
        assert list(keys) == model
        if added and random.random() < 0.3:  # from now on places are counted
            assert keys.bisect_left(added[0]) == model.index(added[0])
