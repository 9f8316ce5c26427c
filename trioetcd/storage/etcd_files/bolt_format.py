"""The layout of bbolt, etcd's database format. Sizes are in bytes, and integers are little-endian.

page      id 8 | kind 2 | count 2 | overflow 4
          Followed by `count` elements and their data, continuing into `overflow` additional pages.
meta      magic 4 | version 4 | page size 4 | flags 4 | root page 8 | sequence 8 | freelist page 8 |
          page count 8 | transaction 8 | FNV-1a of the preceding fields 8
          Stored in pages 0 and 1. The newest valid copy is used.
branch    position 4 | key size 4 | child page 8
          The key is the child's first key. Positions are relative to the element.
leaf      flags 4 | position 4 | key size 4 | value size 4
bucket    root page 8 | sequence 8
          The value of a leaf element with flag 1. If the root is 0, the bucket's page follows inline.
"""

from pathlib import Path
from struct import Struct
from typing import Final

PAGE: Final = Struct("<QHHI")
META: Final = Struct("<IIIIQQQQQ")
META_CHECKSUM: Final = Struct("<Q")
BRANCH: Final = Struct("<IIQ")
LEAF: Final = Struct("<IIII")
BUCKET: Final = Struct("<QQ")

MAGIC: Final = 0xED0CDAED
VERSION: Final = 2
BRANCH_KIND: Final = 1
LEAF_KIND: Final = 2
META_KIND: Final = 4
BUCKET_FLAG: Final = 1
NO_FREELIST: Final = 2**64 - 1
"""The freelist page ID of a file without a stored freelist. bbolt rebuilds the list on open."""


class BoltDamage(Exception):
    """A file is corrupt or is not a bbolt database."""

    def __init__(self, path: Path, reason: str) -> None:
        super().__init__(f"{path} cannot be read: {reason}")


def fnv_1a(data: bytes) -> int:
    """Return the 64-bit FNV-1a hash, which bbolt uses as the meta page checksum."""
    number = 0xCBF29CE484222325
    for byte in data:
        number = (number ^ byte) * 0x100000001B3 & 2**64 - 1
    return number
