"""HPACK's integers (RFC 7541 section 5.1).

hpack's codec logs every integer, so it would wait for the locks of `logging`, which the client's caller may hold.
"""

from typing import Final

_BYTES_MAX: Final = 6  # enough for 32 bits


def encode_integer(number: int, prefix_bits: int) -> bytes:
    """Encode a number that is not negative. The first byte's bits above the prefix are 0."""
    full = (1 << prefix_bits) - 1
    if number < full:
        return bytes((number,))
    encoded, rest = [full], number - full
    while rest > 0x7F:
        encoded.append(0x80 | rest & 0x7F)
        rest >>= 7
    return bytes((*encoded, rest))


def read_integer(block: bytes, at: int, prefix_bits: int) -> tuple[int, int]:
    """Return the integer at offset `at`, and the offset after it. Raises ValueError if it is truncated or too long."""
    full = (1 << prefix_bits) - 1
    if at < len(block) and (number := block[at] & full) < full:
        return number, at + 1
    number = full
    for index, byte in enumerate(block[at + 1 : at + _BYTES_MAX]):
        number += (byte & 0x7F) << 7 * index
        if byte < 0x80:
            return number, at + index + 2
    raise ValueError("an integer is truncated or too long")
