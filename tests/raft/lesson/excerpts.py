"""Quotes functions of the core in the lesson."""

import ast
from pathlib import Path
from textwrap import dedent

from trioetcd import raft


def excerpt(name: str) -> str:
    """Return the source of `module.function` or `module.Class.method`, without docstring, logging and assertions."""
    module, *names = name.split(".")
    source = (Path(raft.__file__).parent / f"{module}.py").read_text()
    node = ast.parse(source)
    for part in names:
        (node,) = (one for one in node.body if getattr(one, "name", None) == part)
    left_out = {line for one in ast.walk(node) if _is_aside(one) for line in range(one.lineno, one.end_lineno + 1)}
    lines = source.splitlines()
    return dedent("\n".join(lines[n - 1] for n in range(node.lineno, node.end_lineno + 1) if n not in left_out))


def _is_aside(node: ast.AST) -> bool:
    match node:
        case ast.Expr(ast.Constant() | ast.Call(ast.Name("explain_vote"))):
            return True
        case ast.Raise(ast.Call(ast.Name("RaftInvariantError"))):
            return True
        case ast.If(_, body, orelse):
            return all(map(_is_aside, body + orelse))
    return False
