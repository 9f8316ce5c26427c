"""Variable-length integers, as used by protobuf and LevelDB.

Each byte holds seven bits, least significant first. The high bit is set in every byte but the last.
"""

from typing import Final

_CACHED_MAX: Final = 16_384


class VarintOverflow(ValueError):
    """A varint does not fit in 64 bits."""


class VarintCache(dict[int, bytes]):
    """Maps unsigned numbers to their encodings. It is faster than `varint` for numbers that often repeat."""

    def __missing__(self, number: int) -> bytes:
        out = bytearray()
        rest = number
        while rest >= 128:
            out.append(rest & 0x7F | 0x80)
            rest >>= 7
        out.append(rest)
        if len(self) >= _CACHED_MAX:
            self.clear()
        encoded = self[number] = bytes(out)
        return encoded


HIGH_BITS: Final = VarintCache()
"""For all but the lowest seven bits of a number, such as a revision."""
RECURRING: Final = VarintCache()
"""For lengths, versions, terms and the IDs of members and clusters."""
BYTES: Final = tuple(bytes((number,)) for number in range(256))


def varint(number: int) -> bytes:
    """Encode an unsigned number of at most 64 bits."""
    return BYTES[number] if number < 128 else BYTES[number & 0x7F | 0x80] + HIGH_BITS[number >> 7]


def varint_size(number: int) -> int:
    """The length of `varint(number)`."""
    return (number.bit_length() + 6) // 7 or 1


_ID_BYTES: Final = 10
_IDS_MAX: Final = 1024
_IDS: Final[dict[bytes, tuple[int, int]]] = {}
"""Decoded 9- and 10-byte varints with their sizes. Cluster, member and lease IDs are that long, and they recur."""


def read_varint(data: bytes, position: int) -> tuple[int, int]:
    """Return the number at `position` and the position after it. Raises IndexError if the data is truncated."""
    first = data[position]
    if first < 128:
        return first, position + 1
    second = data[position + 1]
    if second < 128:
        return first & 0x7F | second << 7, position + 2
    third = data[position + 2]
    if third < 128:
        return first & 0x7F | (second & 0x7F) << 7 | third << 14, position + 3
    number, shift = first & 0x7F | (second & 0x7F) << 7, 14
    start = position
    position += 2
    known = _IDS.get(data[start : start + _ID_BYTES])
    if known is not None:
        return known[0], start + known[1]
    while True:
        byte = data[position]
        position += 1
        number |= (byte & 0x7F) << shift
        if byte < 128:
            if number >> 64:
                break
            if position - start >= _ID_BYTES - 1:
                if len(_IDS) >= _IDS_MAX:
                    _IDS.clear()
                _IDS[data[start : start + _ID_BYTES]] = number, position - start
            return number, position
        shift += 7
        if shift == 70:
            break
    raise VarintOverflow(f"the number before byte {position} has more than 64 bits")
