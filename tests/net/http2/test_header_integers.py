"""Our codec for HPACK's integers, compared with hpack's."""

import hpack.hpack
import pytest

from trioetcd.net.http2.integers import encode_integer, read_integer


@pytest.mark.parametrize("bits", [4, 5, 6, 7])
def test_integers_have_the_same_encoding_as_in_hpack(bits: int) -> None:
    for number in [*range(300), *(2**power + (1 << bits) + step for power in range(7, 33) for step in (-2, -1, 0))]:
        encoded = encode_integer(number, bits)
        assert encoded == hpack.hpack.encode_integer(number, bits)
        flagged = bytes((encoded[0] | 0x80,)) + encoded[1:]
        assert read_integer(b"\xff" + flagged + b"\xff", 1, bits) == (number, 1 + len(encoded))


@pytest.mark.parametrize("block", [b"", b"\x7f", b"\x7f\x80", b"\x7f\x80\x80\x80\x80\x80\x00"])
def test_a_truncated_or_overlong_integer_is_refused(block: bytes) -> None:
    with pytest.raises(ValueError, match="truncated or too long"):
        read_integer(block, 0, 7)
