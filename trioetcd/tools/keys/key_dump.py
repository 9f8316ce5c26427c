"""Reads the output of `etcdctl get --prefix -w json`, in which keys and values are always base64.

{"header": {...}, "kvs": [{"key": "YQ==", "value": "Yg==", "lease": 7}], "more": true, "count": 9}

etcdctl omits every field that is zero or empty.
"""

import re
from typing import IO, Final, NamedTuple

import msgspec

from trioetcd.tools.errors import InvalidInput
from trioetcd.tools.keys.lines import ACCEPTED_FORMATS, KeyLine, count_keys
from trioetcd.util import gc_tuning as garbage

DUMP_CHARACTERS_MAX: Final = 2**30
_START: Final = re.compile(r'\s*\{\s*("(header|kvs|count|more)"|$)')


class _Pair(msgspec.Struct, forbid_unknown_fields=True, gc=False):
    key: bytes
    value: bytes = b""
    # Tools such as jq may round a 64-bit number. Only whether it is zero matters.
    lease: float = 0
    create_revision: float = 0
    mod_revision: float = 0
    version: float = 0


class _Response(msgspec.Struct, forbid_unknown_fields=True):
    header: dict[str, int | float | str] | None = None
    kvs: list[_Pair] = []
    more: bool = False
    count: int = 0


class Dump(NamedTuple):
    """The keys without a lease, the number of the others, and the number of keys that a filter has left out."""

    keys: list[KeyLine]
    leased: int
    omitted: int


def is_dump(first_line: str) -> bool:
    """No line of `export` starts with these fields, or is only the brace with which jq starts a dump."""
    return _START.match(first_line) is not None


def read_dump(start: str, rest: IO[str]) -> str:
    """Return the whole input, whose `start` has already been read. Raises `InvalidInput`."""
    parts, size = [start], len(start)
    while size <= DUMP_CHARACTERS_MAX and (part := rest.read(2**20)):
        parts.append(part)
        size += len(part)
    if size > DUMP_CHARACTERS_MAX:
        raise InvalidInput(
            f"the dump is larger than the limit of {DUMP_CHARACTERS_MAX >> 30} GiB; dump one prefix at a time"
        )
    return "".join(parts)


def parse_dump(text: str) -> Dump:
    """Raises `InvalidInput`."""
    try:
        # The JSON API returns the same message with its numbers as strings, which `strict` would refuse.
        response = msgspec.json.decode(text, type=_Response, strict=False)
    except msgspec.DecodeError as error:
        raise InvalidInput(
            f"the input is not one complete dump of keys ({error!s:.200}); {ACCEPTED_FORMATS}"
        ) from error
    _require_complete(response)
    with garbage.paused():
        keys = [KeyLine(pair.key, pair.value, 0) for pair in response.kvs if not pair.lease]
    return Dump(keys, len(response.kvs) - len(keys), max(response.count - len(response.kvs), 0))


def _require_complete(response: _Response) -> None:
    pairs = response.kvs
    if response.header is None and not pairs:
        raise InvalidInput(f"the input has no keys; {ACCEPTED_FORMATS}")
    if response.more:
        raise InvalidInput(f"the dump was cut short after {count_keys(len(pairs))}; create it again without --limit")
    if response.count and not pairs:
        raise InvalidInput("the dump has a count, but no keys; create it again without --count-only or a filter")
    if pairs and not any(pair.value for pair in pairs):
        raise InvalidInput(
            "the dump has no values; create it again without --keys-only, or use `export` if all values are empty"
        )
    for number, pair in enumerate(pairs):
        if not pair.key:
            raise InvalidInput(f"the key in kvs[{number}] is empty")
