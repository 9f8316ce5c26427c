"""Unions of grants match a simple model that checks every key in the range."""

from hypothesis import given, settings
from hypothesis import strategies as st

from tests.storage.auth.asking import READ, READWRITE, WRITE
from trioetcd.storage.auth.key_ranges import KeyRanges, permitted_by
from trioetcd.storage.auth.records import Grant
from trioetcd.storage.containers import SortedKeys

LETTERS = b"\0ab\xff"
ENDPOINTS = [b"", *(bytes((one,)) for one in LETTERS), *(bytes((one, two)) for one in LETTERS for two in LETTERS)]
# Every range boundary and its successor. If two sets differ at all, they differ at one of these keys.
KEYS = sorted({key for point in ENDPOINTS for key in (point, point + b"\0") if key})

endpoints = st.sampled_from(ENDPOINTS)
keys = st.sampled_from([point for point in ENDPOINTS if point])
grants = st.lists(st.builds(Grant, st.sampled_from([READ, WRITE, READWRITE, 7]), endpoints, endpoints), max_size=6)


def holds(start: bytes, range_end: bytes, key: bytes) -> bool:
    if not range_end:
        return key == start
    return start <= key and (range_end == b"\0" or key < range_end)


def expected(given_grants: list[Grant], kinds: tuple[int, int], start: bytes, range_end: bytes) -> bool:
    ranges = [(one.key, one.range_end) for one in given_grants if one.kind in kinds and one.key]
    asked = [key for key in KEYS if holds(start, range_end, key)] or [start]  # for an empty range, only the first key
    return all(any(holds(*one, key) for one in ranges) for key in asked)


@settings(deadline=None, max_examples=500)
@given(grants, keys, endpoints)
def test_permissions_cover_a_range_only_if_they_cover_every_key_in_the_range(
    given_grants: list[Grant], start: bytes, range_end: bytes
) -> None:
    permitted = permitted_by(given_grants)
    assert permitted.readable.covers(start, range_end) == expected(given_grants, (READ, READWRITE), start, range_end)
    assert permitted.writable.covers(start, range_end) == expected(given_grants, (WRITE, READWRITE), start, range_end)


def test_adjacent_ranges_are_merged() -> None:
    ranges = KeyRanges([(b"f", b"m"), (b"a", b"f"), (b"b", b"c"), (b"p", b"p\0")])
    assert ranges.covers(b"a", b"m")
    assert not ranges.covers(b"a", b"n")
    assert not ranges.covers(b"a", b"p\0")
    assert ranges.covers(b"p", b"")
    assert not ranges.covers(b"p", b"q")


def test_an_open_ended_range_needs_an_open_ended_permission() -> None:
    ranges = KeyRanges([(b"a", b"\xff" * 9), (b"b", b"c")])
    assert not ranges.covers(b"a", b"\0")
    assert KeyRanges([(b"a", None), (b"b", b"c")]).covers(b"a", b"\0")
    assert not KeyRanges([(b"b", None)]).covers(b"a", b"\0")


def test_an_empty_set_of_ranges_covers_no_key() -> None:
    assert not KeyRanges([]).covers(b"a", b"")


@settings(max_examples=300, deadline=None)
@given(grants, st.sets(keys))
def test_covers_all_is_true_only_if_every_key_is_covered(granted: list[Grant], some: set[bytes]) -> None:
    ranges = permitted_by(granted).writable
    covered = {key for key in some if ranges.covers(key, b"")}
    for chosen in (covered, *(covered | {key} for key in some - covered)):
        assert ranges.covers_all(sorted(chosen)) == ranges.covers_all(SortedKeys(chosen)) == (chosen == covered)
