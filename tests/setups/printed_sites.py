"""Finds the places in the source that print a `trioetcd` command. Docstrings, and so most help texts, do not count."""

import ast
import re
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import trioetcd
from tests.setups.commands import all_commands

_PACKAGE = Path(trioetcd.__file__).parent
_FORMATTERS = {"command_line": "trioetcd", "command": "trioetcd cert"}
"""The methods that format a command for a message, and the words that they put first."""


def command_at(text: str) -> str:
    """Return the name of the command with which the text begins, or an empty string."""
    return max((name for name in all_commands() if re.match(rf"{name}(?![\w-])", text)), key=len, default="")


def printed_commands() -> Counter[str]:
    """Count the places, by `FILE: COMMAND`."""
    found = Counter[str]()
    for path in _PACKAGE.rglob("*.py"):
        if re.search(r'trioetcd[ "]|`|command(_line)?\(', source := path.read_text()):
            for text in _texts(ast.parse(source)):
                for start in re.finditer(r"trioetcd |`(?=[a-z]+ [a-z])", text):
                    if name := command_at(text[start.end() :]):
                        found[f"{path.relative_to(_PACKAGE)}: {name}"] += 1
    return found


def _texts(node: ast.AST) -> Iterator[str]:
    match node:
        case ast.Expr(value=ast.Constant()):
            return
        case ast.Constant(value=str(text)):
            yield text
        case ast.List(elts=[ast.Constant(value="trioetcd"), *_] as words):
            yield " ".join(map(_start_of, words))
        case ast.Call(func=ast.Attribute(attr=name), args=[first, *rest]) if name in _FORMATTERS:
            for choice in (first.body, first.orelse) if isinstance(first, ast.IfExp) else (first,):
                yield " ".join([_FORMATTERS[name], *map(_start_of, (choice, *rest))])
    # The argument of a `@group.command("name")` decorator is not printed.
    decorators = getattr(node, "decorator_list", ())
    for child in ast.iter_child_nodes(node):
        if not (child in decorators and ast.unparse(child).partition("(")[0].endswith(".command")):
            yield from _texts(child)


def _start_of(word: ast.expr) -> str:
    first = word.values[0] if isinstance(word, ast.JoinedStr) else word
    return str(first.value) if isinstance(first, ast.Constant) else "?"
