"""`Parts` yields the concatenation of its parts, wherever flow control cuts it."""

from itertools import combinations, pairwise

from trioetcd.net.http2.parts import Parts


def test_parts_can_be_cut_anywhere() -> None:
    whole = b"abcdefghi"
    for cuts in combinations(range(len(whole) + 1), 3):
        parts = Parts([b"", b"abcd", b"e", b"", b"", b"fghi", b""])
        for start, end in pairwise(sorted({0, *cuts, len(whole)})):
            assert parts.take(end - start) == whole[start:end]
            assert len(parts) == len(whole) - end
