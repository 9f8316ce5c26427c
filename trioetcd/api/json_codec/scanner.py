"""Validates JSON incrementally, and finds where values end. No library parser can pause within a value.

`_TABLE` is the state machine: for each state, the bytes that may follow and the state that each leads to.
"""

import re
from functools import cache
from typing import Final, NamedTuple

DEPTH_MAX: Final = 10_000  # Go's maxNestingDepth
LONG_BYTES: Final = 4096
SPACE: Final = b" \t\r\n"
NUMBER: Final = rb"-?(?:0|[1-9][0-9]*+)(?:\.[0-9]++)?(?:[eE][+-]?[0-9]++)?"


class JsonError(Exception):
    """The input is not valid JSON for the message."""

    def __init__(self, message: str) -> None:
        super().__init__(message)
        self.message = message


class _Row(NamedTuple):
    """One state: allowed byte -> (next state, container to open), and a description of those bytes for errors."""

    follow: dict[int, tuple[str, str | None]]
    expected: str


# After "/end" (a scalar) and "/close" (a container), the next state depends on the enclosing container.
def _row(expected: str, **groups: str) -> _Row:
    """Build a row from `state=bytes` pairs. A state named `next__container` also opens that container."""
    follow: dict[int, tuple[str, str | None]] = {}
    for target, characters in groups.items():
        state, _, container = target.partition("__")
        for byte in characters.encode():
            follow[byte] = (_STATES.get(state, state), container or None)
    return _Row(follow, expected)


_STATES: Final = {
    "end": "/end",
    "close": "/close",
    "first_key": "first key",
    "first_element": "first element",
    "after_key": "after key",
    "after_member": "after member",
    "after_element": "after element",
    "int_": "int",
}
_DIGITS: Final = "0123456789"
_HEX: Final = _DIGITS + "abcdefABCDEF"
_BLANKS: Final = " \t\r\n"
_VALUE: Final = {
    "first_key__key": "{",
    "first_element__element": "[",
    "string": '"',
    "minus": "-",
    "zero": "0",
    "int_": "123456789",
    "t": "t",
    "f": "f",
    "n": "n",
}


def _word_rows(word: str) -> dict[str, _Row]:
    """Return the states for parsing `true`, `false` or `null`, keyed by the prefix read so far."""
    rows = {}
    for length in range(1, len(word)):
        target = word[: length + 1] if length + 1 < len(word) else "end"
        rows[word[:length]] = _row(word, **{target: word[length]})
    return rows


_TABLE: Final[dict[str, _Row]] = {
    "value": _row("a value", value=_BLANKS, **_VALUE),
    "first element": _row("a value", first_element=_BLANKS, close="]", **_VALUE),
    "first key": _row("a quoted name", first_key=_BLANKS, string='"', close="}"),
    "key": _row("a quoted name", key=_BLANKS, string='"'),
    "after key": _row("':'", after_key=_BLANKS, value=":"),
    "after member": _row("',' or '}'", after_member=_BLANKS, key=",", close="}"),
    "after element": _row("',' or ']'", after_element=_BLANKS, value=",", close="]"),
    "string": _row("an escaped control character", end='"', escape="\\"),
    "escape": _row("an escape sequence", string='bfnrt\\/"', u="u"),
    "u": _row("a hexadecimal digit", uu=_HEX),
    "uu": _row("a hexadecimal digit", uuu=_HEX),
    "uuu": _row("a hexadecimal digit", uuuu=_HEX),
    "uuuu": _row("a hexadecimal digit", string=_HEX),
    "minus": _row("a digit", zero="0", int_="123456789"),
    "zero": _row("", point=".", exponent="eE"),
    "int": _row("", int_=_DIGITS, point=".", exponent="eE"),
    "point": _row("a digit", fraction=_DIGITS),
    "fraction": _row("", fraction=_DIGITS, exponent="eE"),
    "exponent": _row("a digit", sign="+-", power=_DIGITS),
    "sign": _row("a digit", power=_DIGITS),
    "power": _row("", power=_DIGITS),
    **_word_rows("true"),
    **_word_rows("false"),
    **_word_rows("null"),
}
_NUMBER_MAY_END: Final = frozenset(("zero", "int", "fraction", "power"))
# Regular expressions skip strings and runs of simple values, because scanning megabytes byte by byte takes seconds.
# `{0,256}` bounds the backtracking state.
_TEXT: Final = rb'(?>[^"\\\x00-\x1f]*+(?:\\(?:["\\/bfnrt]|u[0-9a-fA-F]{4})[^"\\\x00-\x1f]*+){0,256})'
PLAIN_TEXT: Final = re.compile(_TEXT)
_BLANK: Final = rb"[ \t\r\n]*+"
_SCALAR: Final = rb'%b(?:%b|"%b"|true|false|null|\{\}|\[\])%b' % (_BLANK, NUMBER, _TEXT, _BLANK)
_NAME: Final = rb'%b"%b"%b:' % (_BLANK, _TEXT, _BLANK)


def _with_flat(value: bytes) -> bytes:
    """Return a pattern for `value`, or for an object or array of up to 8 such values."""
    member = _NAME + value
    return rb"(?:%b|%b(?:\{%b(?:,%b){0,7}\}|\[%b(?:,%b){0,7}\])%b)" % (
        *(value, _BLANK, member, member, value, value, _BLANK),
    )


_SIMPLE: Final = _with_flat(_SCALAR) + b","
_ELEMENTS: Final = rb"(?:%b){0,256}" % _SIMPLE
_MEMBERS: Final = rb"(?:%b%b){0,256}" % (_NAME, _SIMPLE)
_compiled: Final = cache(re.compile)  # compiled lazily to reduce startup time
_LEAPS: Final = {
    ("value", "element"): _ELEMENTS,
    ("first element", "element"): _ELEMENTS,
    ("key", "key"): _MEMBERS,
    ("first key", "key"): _MEMBERS,
}
_LEAP_STATES: Final = frozenset(state for state, _ in _LEAPS)


class Scanner:
    """Incrementally finds the end of one JSON value.

    `long_ends` maps start offsets to end offsets for strings, objects and arrays longer than `long_bytes`. Objects and
    arrays of a few scalars may be missing.
    """

    def __init__(self, long_bytes: int = LONG_BYTES) -> None:
        self.long_bytes = long_bytes
        self.long_ends: dict[int, int] = {}
        self._starts: list[int] = []  # start offsets of the open containers
        self._quote = 0  # start offset of the current string
        self._state = "value"
        self._open: list[str] = []  # "key", "member" or "element" for each open container

    def scan(self, data: bytes | bytearray, position: int, end: int | None = None) -> int | None:
        """Scan from `position` to `end`. Return the offset just past the value, or None if it is incomplete.

        Raises JsonError at the first invalid byte.
        """
        state = self._state
        end = len(data) if end is None else end
        while position < end:
            if state == "string":
                plain = PLAIN_TEXT.match(data, position, end)
                assert plain is not None, "the pattern matches the empty string"
                position = plain.end()
                if position == end:
                    break
            elif state in _LEAP_STATES and self._open:
                leap = _LEAPS.get((state, self._open[-1]))
                run = _compiled(leap).match(data, position, end) if leap is not None else None
                if run is not None and run.end() > position:
                    position = run.end()
                    state = "key" if self._open[-1] == "key" else "value"
                    continue
            byte = data[position]
            row = _TABLE[state]
            follow = row.follow.get(byte)
            if follow is None:
                if state not in _NUMBER_MAY_END:
                    raise JsonError(f"invalid JSON at byte {position}: expected {row.expected}, got {chr(byte)!a}")
                if not self._open:
                    return position
                state = self._after_value()
                continue
            if byte == 0x22 and state != "escape":
                if state != "string":
                    self._quote = position
                elif position - self._quote >= self.long_bytes:
                    self.long_ends[self._quote] = position + 1
            position += 1
            state, opens = follow
            if opens is not None:
                self._enter(opens, position - 1)
            elif state == "/end":
                if not self._open:
                    return position
                state = self._after_value()
            elif state == "/close":
                self._open.pop()
                start = self._starts.pop()
                if position - start > self.long_bytes:
                    self.long_ends[start] = position
                if not self._open:
                    return position
                state = self._after_value()
            elif byte == 0x3A and state == "value":
                self._open[-1] = "member"
            elif byte == 0x2C and state == "key":
                self._open[-1] = "key"
        self._state = state
        return None

    def finish(self) -> None:
        """Raise JsonError unless EOF completes the value, which is only the case for a top-level number."""
        if self._state not in _NUMBER_MAY_END or self._open:
            raise JsonError("invalid JSON: the input ends within a value")

    def _after_value(self) -> str:
        return f"after {self._open[-1]}"

    def _enter(self, container: str, start: int) -> None:
        if len(self._open) == DEPTH_MAX:
            raise JsonError(f"invalid JSON at byte {start}: nested more than {DEPTH_MAX} levels deep")
        self._open.append(container)
        self._starts.append(start)
