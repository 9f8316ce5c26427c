"""docs/TROUBLESHOOTING.md and docs/RECOVERY.md quote messages that the program really has."""

import ast
import re

from tests.harness.servers import REPOSITORY

PAGE = "".join((REPOSITORY / "docs" / name).read_text() for name in ("TROUBLESHOOTING.md", "RECOVERY.md"))
IN_PROSE = (
    *("etcdserver: no leader", "etcdserver: request timed out", "the member exited with an error"),
    *("rejected connection on client endpoint", "history conflict"),
    *("cluster ID mismatch", "context deadline exceeded", "could not be established", "refusing writes"),
    *("slow request", "won the election", "slow fdatasync", "the event loop was blocked"),
)
ASSEMBLED = {
    "rejected connection on client endpoint": "rejected connection on … endpoint",
}
"""Messages that the program builds from several strings, and their most specific part."""


def templates() -> str:
    """Return every string in the package other than docstrings, one per line, with `…` for interpolated values."""
    found = []
    for path in (REPOSITORY / "trioetcd").rglob("*.py"):
        nodes = list(ast.walk(ast.parse(path.read_text())))
        docstrings = {id(node.value) for node in nodes if isinstance(node, ast.Expr)}
        for node in nodes:
            if isinstance(node, ast.JoinedStr):
                found.append("".join(part.value if isinstance(part, ast.Constant) else "…" for part in node.values))
            elif isinstance(node, ast.Constant) and isinstance(node.value, str) and id(node) not in docstrings:
                found.append(node.value)
    return "\n".join(found)


def test_every_quoted_message_is_in_the_source() -> None:
    tables = "".join(re.findall(r"^\| Message \|.*\n.*\n((?:\|.*\n)+)", PAGE, re.MULTILINE))
    quoted = [message for row in tables.splitlines() for message in re.findall(r"`(.+?)`", row.split(" | ")[0])]
    assert len(quoted) >= len(tables.splitlines()) >= 8
    assert [message for message in IN_PROSE if f"`{message}`" not in PAGE] == []
    source = templates()
    patterns = {
        one: ".*".join(map(re.escape, ASSEMBLED.get(one, one).strip("… ").split("…"))) for one in (*quoted, *IN_PROSE)
    }
    assert [message for message, pattern in patterns.items() if not re.search(pattern, source)] == []
