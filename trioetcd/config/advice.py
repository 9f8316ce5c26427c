"""Messages that have a cause and a list of steps. They read as one sentence in a log, and as a list on a terminal.

    advise("a is damaged", then(": ", "stop the member"), then(", then ", "run ", Command("mv a old")))

    as a string    a is damaged: stop the member, then run `mv a old`
    as lines       a is damaged
                     Stop the member.
                     Run this command:
                       mv a old

No text is ever parsed, so a path or a peer's name cannot pose as a step.
"""

from collections.abc import Iterator, Sequence
from typing import NamedTuple


class Command(NamedTuple):
    """A command to run. The sentence leaves out `arguments`, which it needs only on a line of its own."""

    text: str
    arguments: str = ""


type Words = tuple[str | Command, ...]


class Step(NamedTuple):
    joint: str
    """The punctuation and words that join this step to the sentence. The list of steps leaves them out."""
    words: Words


class Advice(str):
    """The sentence, with its parts. Any operation on it gives a plain string, so extend it only with `advise`."""

    __slots__ = ("cause", "steps")
    cause: Words
    steps: tuple[Step, ...]


def advise(*parts: str | Command | Exception) -> Advice:
    """Concatenate the parts. One that is an `Advice`, or an error with one, keeps its steps."""
    return _extended([Step("", ())], parts)


def then(joint: str, *parts: str | Command | Exception) -> Advice:
    """Return a part for `advise` that starts a new step."""
    return _extended([Step("", ()), Step(joint, ())], parts)


def message_of(value: object) -> str:
    """Like `str`, but keep the steps of an `Advice`, or of an error that was raised with one."""
    message = value.args[0] if isinstance(value, Exception) and len(value.args) == 1 else value
    return message if isinstance(message, Advice) else str(value)


def as_lines(message: str) -> list[str]:
    """Return the cause and the indented steps. A message with fewer than two steps stays as it is."""
    if not isinstance(message, Advice) or len(steps := [one.words for one in message.steps if one.words]) <= 1:
        return [message]
    return [_sentence(message.cause), *(line for words in steps for line in _lines_of(words))]


def _extended(steps: list[Step], parts: Sequence[str | Command | Exception]) -> Advice:
    """The first of `steps` holds the cause. Each part continues the last one, and may add others."""
    for given in parts:
        part = given if isinstance(given, Command) else message_of(given)
        words, later = (part.cause, part.steps) if isinstance(part, Advice) else ((part,) if part else (), ())
        steps[-1:] = [Step(steps[-1].joint, steps[-1].words + words), *later]
    advice = Advice("".join(step.joint + _sentence(step.words) for step in steps))
    advice.cause, advice.steps = steps[0].words, tuple(steps[1:])
    return advice


def _sentence(words: Words) -> str:
    return "".join(f"`{one.text}`" if isinstance(one, Command) else one for one in words)


def _lines_of(words: Words) -> Iterator[str]:
    """A step has one command to run. It only mentions any later one."""
    command = next((one for one in words if isinstance(one, Command)), None)
    text = _sentence(tuple("this command" if one is command else one for one in words))
    yield f"  {text[0].upper()}{text[1:]}{'.' if command is None else ':'}"
    if command is not None:
        yield f"    {command.text} {command.arguments}" if command.arguments else f"    {command.text}"
