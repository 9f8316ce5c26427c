"""An import-linter contract for `tests` and `bench`.

The built-in contracts cannot check them, because most test directories have no `__init__.py`, and a wildcard cannot
match part of a module's name.
"""

import ast
from collections.abc import Iterator
from pathlib import Path

from grimp import ImportGraph
from importlinter import Contract, ContractCheck, output

ROOT = Path(__file__).parents[2]


class SharedHelpers(Contract):
    """Nothing imports a test module, and the benchmarks and the harness import no tests other than the harness."""

    def check(self, graph: ImportGraph, verbose: bool) -> ContractCheck:
        found = list(violations(ROOT))
        return ContractCheck(kept=not found, metadata={"violations": found})

    def render_broken_contract(self, check: ContractCheck) -> None:
        for line in check.metadata["violations"]:
            output.print_error(line)


def violations(root: Path) -> Iterator[str]:
    for path in sorted((*root.glob("tests/**/*.py"), *root.glob("bench/**/*.py"))):
        file = path.relative_to(root).as_posix()
        for line, name in _imports(path):
            package, *parts = name.split(".")
            if package != "tests":
                continue
            if any(part.startswith("test_") for part in parts):
                yield f"{file}:{line} imports {name} from a test module; move it to a helper module or tests/harness"
            elif file.startswith(("bench/", "tests/harness/")) and parts[:1] != ["harness"]:
                yield f"{file}:{line} imports {name}; move it to tests/harness"


def _imports(path: Path) -> Iterator[tuple[int, str]]:
    for node in ast.walk(ast.parse(path.read_text())):
        if isinstance(node, ast.Import | ast.ImportFrom):
            prefix = f"{node.module}." if isinstance(node, ast.ImportFrom) else ""
            yield from ((node.lineno, prefix + alias.name) for alias in node.names)
