"""The design documents and the comments lead readers through the source by name, so those names must exist."""

import ast
import re
from pathlib import Path

import trioetcd

ROOT = Path(__file__).parents[2]
PAGES = "".join(page.read_text() for page in (ROOT / "docs/ARCHITECTURE.md", *(ROOT / "trioetcd").rglob("*.md")))


def members_of(owner: ast.ClassDef) -> set[str]:
    """Return the names of a class's methods, fields and constants, and of the attributes that it assigns."""
    methods = {one.name for one in owner.body if isinstance(one, ast.FunctionDef | ast.AsyncFunctionDef)}
    fields = [one for line in owner.body if isinstance(line, ast.Assign | ast.AnnAssign) for one in ast.walk(line)]
    stored = [one for one in (*fields, *ast.walk(owner)) if isinstance(getattr(one, "ctx", None), ast.Store)]
    attributes = {one.attr for one in stored if isinstance(one, ast.Attribute)}
    return methods | attributes | {one.id for one in stored if isinstance(one, ast.Name) and one in fields}


def test_every_member_of_a_class_that_a_design_document_names_exists() -> None:
    named = set(re.findall(r"`(_?[A-Z]\w+)\.(\w+)`", PAGES))
    has_class = re.compile(rf"^class ({'|'.join({owner for owner, _ in named})})\b", re.MULTILINE)
    sources = (path.read_text() for path in (ROOT / "trioetcd").rglob("*.py"))
    defined = {
        (owner.name, name)
        for source in filter(has_class.search, sources)
        for owner in ast.parse(source).body
        if isinstance(owner, ast.ClassDef)
        for name in members_of(owner)
    }
    assert ("KvService", "begin_put") in named
    assert named - defined == set()


def test_every_module_that_a_design_document_or_the_source_cites_exists() -> None:
    sources = "".join(path.read_text() for pattern in ("*.py", "*.md") for path in (ROOT / "trioetcd").rglob(pattern))
    named = set(re.findall(r"`([\w/]+\.py)`", PAGES + sources))
    modules = [path.as_posix() for folder in ("trioetcd", "tests", "scripts") for path in (ROOT / folder).rglob("*.py")]
    assert "nursery_server.py" in named
    assert [name for name in named if not any(module.endswith(f"/{name}") for module in modules)] == []


def test_every_package_that_a_design_document_or_an_introduction_cites_exists() -> None:
    introductions = "".join(path.read_text() for path in (ROOT / "trioetcd").rglob("__init__.py"))
    named = set(re.findall(r"`((?:[a-z_0-9]+/)+)`", PAGES + introductions))
    folders = [f"{path.parent.as_posix()}/" for top in ("trioetcd", "tests") for path in (ROOT / top).rglob("*.py")]
    on_disk = ("member/", "member/db/")
    assert "node/leases/" in named
    assert [name for name in named - {*on_disk} if not any(folder.endswith(f"/{name}") for folder in folders)] == []


def test_the_map_names_everything_in_the_root_of_the_package() -> None:
    root = ROOT / "trioetcd"
    entries = {f"{path.parent.name}/" for path in root.glob("*/__init__.py")} | {
        one.name for one in root.glob("[!_]*.py")
    }
    assert entries - set(trioetcd.__doc__.split()) == set()
