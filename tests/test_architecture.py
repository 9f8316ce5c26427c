"""The design documents and the comments lead readers through the source by name, so those names must exist."""

from __future__ import annotations

import ast
import re
from pathlib import Path

ROOT = Path(__file__).parent.parent
PAGES = "".join((ROOT / page).read_text() for page in ("docs/ARCHITECTURE.md", "trioetcd/storage/DESIGN.md"))


def test_every_method_on_the_architecture_page_exists() -> None:
    named = set(re.findall(r"`(_?[A-Z]\w+)\.(\w+)`", PAGES))
    has_class = re.compile(rf"^class ({'|'.join({owner for owner, _ in named})})\b", re.MULTILINE)
    sources = (path.read_text() for path in (ROOT / "trioetcd").rglob("*.py"))
    defined = {
        (owner.name, method.name)
        for source in filter(has_class.search, sources)
        for owner in ast.parse(source).body
        if isinstance(owner, ast.ClassDef)
        for method in owner.body
        if isinstance(method, ast.FunctionDef | ast.AsyncFunctionDef)
    }
    assert ("KvService", "begin_txn") in named
    assert named - defined == set()


def test_every_module_that_a_design_document_or_the_source_cites_exists() -> None:
    sources = "".join(path.read_text() for pattern in ("*.py", "*.md") for path in (ROOT / "trioetcd").rglob(pattern))
    named = set(re.findall(r"`([\w/]+\.py)`", PAGES + sources))
    modules = [path.as_posix() for folder in ("trioetcd", "tests", "scripts") for path in (ROOT / folder).rglob("*.py")]
    assert "nursery_server.py" in named
    assert [name for name in named if not any(module.endswith(f"/{name}") for module in modules)] == []
