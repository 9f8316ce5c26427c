"""Parses flag values using Go's syntax for integers, booleans and durations."""

import re
from pathlib import Path
from typing import Any, Final

from trioetcd.config.errors import ConfigError
from trioetcd.config.flag import Flag, Kind
from trioetcd.config.flags import FLAGS
from trioetcd.config.url import parse_urls
from trioetcd.util import go_values
from trioetcd.util.go_values import BOOLEANS

_INTEGER: Final = re.compile(r"[+-]?[0-9]{1,99}")  # Python refuses to convert thousands of digits
_UNIT: Final = re.compile(r"\b(milliseconds|seconds|years|bytes)\b")
_QUOTES: Final = ('""', "''", "“”", "„“", "\N{LEFT SINGLE QUOTATION MARK}\N{RIGHT SINGLE QUOTATION MARK}")


def as_typed(flag: Flag, text: str) -> str:
    """Normalize a value that may not have passed through a shell. Secrets are left unchanged.

    This strips surrounding whitespace and quotes (which a container's `--env-file` keeps), expands `~` in paths, and
    lowercases choices.
    """
    if flag.kind is Kind.SECRET:
        return text
    text = text.strip()
    for opening, closing in _QUOTES:
        inner = text[1:-1]
        if len(text) > 1 and text[0] == opening and text[-1] == closing and not {opening, closing} & set(inner):
            text = inner.strip()
            break
    if flag.kind is Kind.PATH:
        return expanded(text)
    return text.lower() if text.lower() in flag.choices else text


def expanded(path: str) -> str:
    """Expand a leading `~` in a path."""
    if not path.startswith("~"):
        return path
    try:
        return str(Path(path).expanduser())
    except RuntimeError as error:
        raise ConfigError(f"{path!r}: there is no home directory for `~`; use an absolute path") from error


def integer(text: str, *, unit: str | None = None) -> int:
    """Parse a signed 64-bit decimal integer. The error names the `unit`, because people often type one."""
    if not _INTEGER.fullmatch(text) or not -(2**63) <= int(text) < 2**63:
        hint = f"; expected a plain number of {unit}" if unit else ""
        raise ConfigError(f"{text!r} is not a 64-bit integer{hint}")
    return int(text)


def _unit_of(flag: Flag) -> str | None:
    """Return the unit that a flag's name or help text gives."""
    found = _UNIT.search(f"{flag.name} {flag.help}".lower())
    return found[0] if found else None


def boolean(text: str) -> bool:
    """Parse a boolean in any spelling that Go accepts."""
    if text not in BOOLEANS:
        raise ConfigError(f"{text!r} is neither true nor false")
    return BOOLEANS[text]


def duration_seconds(text: str) -> float:
    """Parse a duration such as `1h30m`, `100ms` or `0` into seconds."""
    try:
        return go_values.duration_seconds(text)
    except ValueError as error:
        raise ConfigError(str(error)) from error


def parse(flag: Flag, text: str) -> Any:
    """Convert a value to the type that its flag's kind implies. Raises `ConfigError` if it is invalid.

    Durations become seconds. An unset path is None, and an unset list of URLs is empty.
    """
    if flag.choices and text not in flag.choices:
        raise ConfigError(f"{text!r} is not one of {', '.join(flag.choices)}")
    match flag.kind:
        case Kind.INTEGER:
            return integer(text, unit=_unit_of(flag))
        case Kind.BOOLEAN:
            return boolean(text)
        case Kind.DURATION:
            seconds = duration_seconds(text.removeprefix("-"))
            return 0.0 if text.startswith("-") else seconds  # etcd treats a negative duration like zero
        case Kind.URLS:
            return parse_urls(text) if text or flag.default else ()
        case Kind.PATH:
            return Path(text) if text else None
    return text


def default_of(name: str) -> Any:
    """Return the parsed default of a flag. `flags.py` is the only place where defaults are written."""
    return parse(FLAGS[name], FLAGS[name].default)


def is_default(flag: Flag, text: str) -> bool:
    """Return True if a valid value is equivalent to the flag's default."""
    return bool(parse(flag, text) == default_of(flag.name))
