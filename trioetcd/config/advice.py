"""Messages that read as one sentence in a log, and as a list of steps on a terminal.

    advise("{path} is damaged[: ]stop the member[, then ]run `mv {path} old`", path="a")

    as a string    a is damaged: stop the member, then run `mv a old`
    as lines       a is damaged
                     Stop the member.
                     Run this command:
                       mv a old

Square brackets start a step, and hold the words that join it to the sentence. Backticks enclose a command. In a
command, a bar precedes any arguments that it needs on a line of its own, but that the sentence leaves out. Only the
template has this syntax. Splitting the finished sentence instead would let a path or a peer's name pose as a step.
"""

import re
from collections.abc import Iterator
from typing import Final, NamedTuple

_SYNTAX: Final = re.compile(r"(\[[^]]*\]|`[^`]*`|\{\w+\})")


class _Joint(NamedTuple):
    text: str


class _Command(NamedTuple):
    text: str
    arguments: str


type _Part = str | _Joint | _Command


class Advice(str):
    """A message that knows its steps. Any operation on it gives a plain string, so extend it only with `advise`."""

    __slots__ = ("parts",)
    parts: tuple[_Part, ...]


def advise(template: str, /, **values: object) -> Advice:
    """Format a template as `str.format` does. A value that is an `Advice`, or an error with one, keeps its steps."""
    parts: list[_Part] = []
    for number, piece in enumerate(_SYNTAX.split(template)):
        syntax, inside = piece[0] if number % 2 else "", piece[1:-1]
        if syntax == "[":
            parts.append(_Joint(inside))
        elif syntax == "`":
            command, _, arguments = inside.partition("|")
            parts.append(_Command(command.format_map(values), arguments))
        elif syntax == "{" and isinstance(nested := message_of(values[inside]), Advice):
            parts += nested.parts
        else:
            parts.append(piece.format_map(values))
    advice = Advice("".join(map(_in_sentence, parts)))
    advice.parts = tuple(parts)
    return advice


def message_of(value: object) -> str:
    """Like `str`, but keep the steps of an `Advice`, or of an error that was raised with one."""
    message = value.args[0] if isinstance(value, Exception) and len(value.args) == 1 else value
    return message if isinstance(message, Advice) else str(value)


def as_lines(message: str) -> list[str]:
    """Return the cause and the indented steps. A message with fewer than two steps stays as it is."""
    groups: list[list[_Part]] = [[]]
    for part in message.parts if isinstance(message, Advice) else ():
        if isinstance(part, _Joint):
            groups.append([])
        elif part:
            groups[-1].append(part)
    cause, steps = groups[0], [*filter(None, groups[1:])]
    if len(steps) <= 1:
        return [message]
    return ["".join(map(_in_sentence, cause)), *(line for step in steps for line in _lines_of(step))]


def _lines_of(step: list[_Part]) -> Iterator[str]:
    """A step has one command to run. It only mentions any later one."""
    command = next((part for part in step if isinstance(part, _Command)), None)
    text = "".join("this command" if part is command else _in_sentence(part) for part in step)
    yield f"  {text[0].upper()}{text[1:]}{'.' if command is None else ':'}"
    if command is not None:
        yield f"    {command.text}{command.arguments}"


def _in_sentence(part: _Part) -> str:
    if isinstance(part, _Command):
        return f"`{part.text}`"
    return part.text if isinstance(part, _Joint) else part
