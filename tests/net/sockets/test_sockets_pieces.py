"""A message keeps its bytes however its parts fall into pieces."""

from hypothesis import given
from hypothesis import strategies as st

from trioetcd.net.sockets.pieces import PIECE_BYTES, in_pieces

SIZES = st.sampled_from([0, 1, PIECE_BYTES - 1, PIECE_BYTES, PIECE_BYTES + 1, 3 * PIECE_BYTES])


@given(st.lists(SIZES, max_size=5))
def test_all_pieces_but_the_last_are_full(sizes: list[int]) -> None:
    parts = [b"first", *(bytes([number]) * size for number, size in enumerate(sizes))]
    *full, last = in_pieces(parts)
    assert b"".join((*full, last)) == b"".join(parts)
    assert all(len(piece) == PIECE_BYTES for piece in full)
    assert 0 < len(last) <= PIECE_BYTES
