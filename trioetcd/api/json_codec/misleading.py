"""The unknown fields that are refused, because ignoring them would give status 200 and the wrong result.

All other unknown fields are ignored, as in etcd, and so are these if the request has the real field too.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from difflib import SequenceMatcher
from typing import Any, Final, NamedTuple

from trioetcd.api import messages as m

VALUE_BYTES_MAX: Final = 4096
"""How much of a value the rules need."""

_FIRST_OBJECT: Final = re.compile(rb"(?:\[\s*)?\{[^{}\[\]]*")  # up to its first nested value
_OPERAND: Final = re.compile(rb'"(?:key|value)"\s*:')
_OPERATOR: Final = re.compile(
    rb'"target"\s*:\s*(?:"(?:VERSION|CREATE|MOD|VALUE|LEASE)"|[0-4]\b)'
    rb'|"result"\s*:\s*"(?:EQUAL|GREATER|LESS|NOT_EQUAL)"'
)
_POSITIVE: Final = re.compile(rb'"?[0.]*[1-9]')
_SIMILARITY_MIN: Final = 0.75  # "comapre" has 0.86, and "company" 0.71
_NAME_CHARACTERS_MAX: Final = 32


class Rule(NamedTuple):
    """Recognizes one mistake.

    Attributes:
        names: The names of the unknown field, or None for any.
        is_meant: Takes that name and the start of its JSON value, and returns whether the sender expects an effect.
        is_missing: Takes the decoded request, and returns whether nothing else gives that effect.
        advice: The rest of the error message.
    """

    names: frozenset[str] | None
    is_meant: Callable[[str, bytes], bool]
    is_missing: Callable[[Any], bool]
    advice: str

    def concerns(self, name: str) -> bool:
        return self.names is None or name in self.names

    def error(self, name: str) -> str:
        return f"unknown field {name[:_NAME_CHARACTERS_MAX]!r}: {self.advice}"


def _holds_comparisons(name: str, value: bytes) -> bool:
    """A list of tags also has keys and values, so those count only under a name that resembles `compare`."""
    first = _FIRST_OBJECT.match(value)
    if first is None or not _OPERAND.search(first[0]):
        return False
    name = name[:_NAME_CHARACTERS_MAX].lower()
    is_similar = name.startswith("compar") or SequenceMatcher(None, name, "compare").ratio() >= _SIMILARITY_MIN
    return is_similar or _OPERATOR.search(first[0]) is not None


_PREFIX: Final = Rule(
    frozenset({"prefix"}),
    lambda _, value: value in (b"true", b'"true"'),
    lambda request: not request.range_end,
    "the request would cover only one key; set range_end to the prefix with its last byte increased by one",
)
RULES: Final[dict[type, Rule]] = {
    m.RangeRequest: _PREFIX,
    m.DeleteRangeRequest: _PREFIX,
    m.PutRequest: Rule(
        frozenset({"ttl", "TTL"}),
        lambda _, value: _POSITIVE.match(value) is not None,
        lambda request: not (request.lease or request.ignore_lease),
        "the key would never expire; set lease to an ID from /v3/lease/grant",
    ),
    m.TxnRequest: Rule(
        None,
        _holds_comparisons,
        lambda request: not request.compare,
        "the transaction would always succeed; put its conditions in compare",
    ),
}
