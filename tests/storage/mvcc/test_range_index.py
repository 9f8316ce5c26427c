"""The range index matches a linear search."""

from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from trioetcd.storage.mvcc.range_index import RangeIndex

points = st.sampled_from([b"", b"a", b"b", b"c"])
ranges = st.tuples(points, st.none() | points)


@settings(max_examples=200, deadline=None)
@given(st.lists(st.tuples(ranges, st.integers(0, 1)), max_size=100), st.data())
def test_lookups_match_a_linear_search(
    wanted: list[tuple[tuple[bytes, bytes | None], int]], data: st.DataObject
) -> None:
    index: RangeIndex[int] = RangeIndex()
    held: dict[tuple[tuple[bytes, bytes | None], int], None] = {}
    for one in wanted:
        if one not in held:
            held[one] = None
            index.add(*one[0], one[1])
        elif data.draw(st.booleans()):
            del held[one]
            index.remove(*one[0], one[1])
    for _ in range(10):
        key = data.draw(points)
        expected = [member for (start, end), member in held if start <= key and (end is None or key < end)]
        assert sorted(index.find(key)) == sorted(expected)
    assert bool(index) == bool(held)


@pytest.mark.parametrize("seed", range(5))
def test_a_deep_tree_stays_correct_while_it_grows_and_shrinks(seed: int) -> None:
    random, index = Random(seed), RangeIndex[int]()
    starts = [random.randrange(300) for _ in range(200)]
    spans = [(b"%03d" % start, b"%03d" % (start + random.choice([1, 2, 5, 100]))) for start in starts]
    held: set[int] = set()
    for number in [*range(200), *random.sample(range(200), 200)]:
        (index.remove if number in held else index.add)(*spans[number], number)
        held ^= {number}
        for key in (b"%03d" % random.randrange(400) for _ in range(5)):
            assert sorted(index.find(key)) == sorted(one for one in held if spans[one][0] <= key < spans[one][1])
    assert not index


def test_a_removed_and_re_added_range_is_found_exactly_once() -> None:
    index: RangeIndex[int] = RangeIndex()
    for number in range(3):
        index.add(b"a", b"c%d" % number, number)
    index.remove(b"a", b"c1", 1)
    index.add(b"a", b"c1", 7)
    assert sorted(index.find(b"b")) == [0, 2, 7]
