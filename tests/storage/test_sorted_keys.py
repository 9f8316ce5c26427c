"""`SortedKeys` behaves like a sorted list while its parts are split, merged and shared."""

from bisect import bisect_left
from random import Random

import pytest

from trioetcd.storage.containers import SortedKeys


def change(random, keys, model):
    """Apply one random change to the set, and return the updated model."""
    prefix = bytes([random.randrange(40)])
    low = random.randrange(len(model) + 1)
    match random.choice(["add", "add_run", "remove", "remove_run", "remove_some"] if model[low:] else ["add"]):
        case "add":
            added = [bytes([random.randrange(40)]) + random.randbytes(8) for _ in range(random.randrange(30))]
            for key in added:
                keys.add(key)
            return sorted(model + added)
        case "add_run":
            added = sorted(prefix + random.randbytes(8) for _ in range(random.randint(1, 30)))
            keys.add_run(added)
            return sorted(model + added)
        case "remove":
            keys.remove(model[low])
            return model[:low] + model[low + 1 :]
        case name:
            removed = model[low : low + random.randint(1, 30) : 1 if name == "remove_run" else random.randint(1, 2)]
            getattr(keys, name)(removed)
            return [key for key in model if key not in removed]


def compare(random, keys, model):
    assert (list(keys), len(keys)) == (model, len(model))
    start, end, limit = bytes([random.randrange(20)]), bytes([random.randrange(40)]), random.randrange(50)
    assert keys.between(start, end, limit) == [key for key in model if start <= key < end][:limit]
    assert start not in keys
    if model and random.random() < 0.7:  # builds the offsets, which later changes must keep up to date
        position = random.randrange(len(model))
        assert (keys[position], keys[-1]) == (model[position], model[-1])
        assert model[position] in keys
        assert keys.bisect_left(end) == bisect_left(model, end)
        assert keys.at(position, position + limit) == model[position : position + limit]


@pytest.mark.parametrize("seed", range(10))
def test_sorted_keys_and_their_copy_on_write_subranges_behave_like_sorted_lists(seed, monkeypatch):
    monkeypatch.setattr(SortedKeys, "PART_KEYS", 4)
    random, sets = Random(seed), [(SortedKeys(), [])]
    for _ in range(200):
        keys, model = sets.pop(random.randrange(len(sets)))
        model = change(random, keys, model)
        sets.append((keys, model))
        if random.random() < 0.1:
            low, high = sorted(random.randint(0, len(model)) for _ in range(2))
            sets = [*sets[-2:], (keys.shared(low, high), model[low:high])]
        for keys, model in sets:
            compare(random, keys, model)


@pytest.mark.parametrize("missing", [b"a", b"c"])
def test_removing_a_missing_key_raises_and_changes_nothing(missing):
    keys = SortedKeys([b"b"])
    with pytest.raises(KeyError):
        keys.remove(missing)
    assert (list(keys), len(keys)) == ([b"b"], 1)
