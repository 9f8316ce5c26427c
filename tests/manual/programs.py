"""Finds the Python programs of the manual, and runs them as written against a given server."""

import ast
import re
from contextlib import suppress
from typing import Any

from tests.harness.servers import REPOSITORY
from trioetcd.client import Compacted, blocking

URL = "http://127.0.0.1:2379"
FENCED = re.compile(r"^```python\n(.*?)^```$", re.MULTILINE | re.DOTALL)


def program_under(heading: str, page: str = "RECIPES.md") -> str:
    """Return the first program after a heading."""
    _, rest = (REPOSITORY / "docs" / page).read_text().split(f"# {heading}\n")
    return FENCED.findall(rest)[0]


def run(program: str, endpoint: str, **names: Any) -> None:
    """Run a program in this process, because starting one for each would dominate the run time."""
    assert URL in program
    code = compile(program.replace(URL, endpoint), "<example>", "exec", dont_inherit=True)
    exec(code, {"__name__": "__main__", **names})


def add_neighbors(client: blocking.Client, program: str) -> list[str]:
    """Write keys such as a reader may have, below and beside each key that a program names, and return them."""
    literals = {str(node.value) for node in ast.walk(ast.parse(program)) if isinstance(node, ast.Constant)}
    names = sorted(text for text in literals if re.fullmatch(r"[a-z][\w/-]+", text))
    keys = [key for name in names for key in (f"{name.rstrip('/')}/own", f"{name}-own")]
    for key in keys:
        client.put(key, "the reader's")
    return keys


def compact(client: blocking.Client) -> None:
    """Discard all key history."""
    with suppress(Compacted):  # nothing was written since the last compaction
        client.compact(client.status().header.revision, physical=True)
