"""Splits a command line into flags and arguments by Go's rules, before click parses it."""

from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

import click

from trioetcd.util.go_values import BOOLEANS


class Token(NamedTuple):
    """A flag with its value, or a positional argument. It spans `args[start:end]`."""

    start: int
    end: int
    flag: str
    """The flag's name as typed, with its dashes. Empty for a positional argument."""
    option: click.Option | None
    """None for an unknown flag and for a positional argument."""
    value: str | None
    """None if the flag has no value."""


def is_boolean(option: click.Option) -> bool:
    return option.is_flag or option.type is click.BOOL or isinstance(option.flag_value, str)


def scan(params: Iterable[click.Parameter], args: Sequence[str]) -> Iterator[Token]:
    """Yield the tokens before `--`."""
    options = {name: param for param in params if isinstance(param, click.Option) for name in param.opts}
    start = 0
    while start < len(args) and args[start] != "--":
        name, equals, value = args[start].partition("=")
        option = options.get(name)
        if option is None and _is_choice(options.get(name[:2]), name[2:]):  # -wjson
            name, equals, value, option = name[:2], "=", name[2:], options[name[:2]]
        if name == "-" or not name.startswith("-"):
            token = Token(start, start + 1, "", None, None)
        elif not equals and option is not None and start + 1 < len(args) and _takes(option, args[start + 1]):
            token = Token(start, start + 2, name, option, args[start + 1])
        else:
            token = Token(start, start + 1, name, option, value if equals else None)
        yield token
        start = token.end


def _is_choice(option: click.Option | None, word: str) -> bool:
    """Only a choice may be attached to a short flag, because the server's `-wal-dir` is not `-w al-dir`."""
    return option is not None and isinstance(option.type, click.Choice) and word in option.type.choices


def _takes(option: click.Option, word: str) -> bool:
    """True if the word after a flag is its value."""
    return not option.is_flag and (not is_boolean(option) or word in BOOLEANS)
