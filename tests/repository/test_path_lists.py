"""Lists that name source files by path or pattern. An entry that matches nothing would silently check nothing."""

import re
import tomllib

import pytest

from tests.buffers.rows import MEMBER_PACKAGES
from tests.harness.servers import REPOSITORY
from tests.release import CONTAINER_FILES
from tests.simulation.mutants import AREAS

SOURCE = REPOSITORY / "trioetcd"
TOOLS = tomllib.loads((REPOSITORY / "pyproject.toml").read_text())["tool"]
GLOBS = {
    "container files": CONTAINER_FILES,
    "packages with buffers": [f"trioetcd/{package}/*.py" for package in MEMBER_PACKAGES],
    "lint exceptions": [f"{one}/*" if one.endswith("**") else one for one in TOOLS["ruff"]["lint"]["per-file-ignores"]],
}


def alternatives(pattern):
    """Return a pattern for each choice of `|`, so that one outdated name cannot hide behind its neighbors."""
    if (group := re.search(r"\(([^()]*)\)", pattern)) is None:
        return set(pattern.split("|"))
    before, after = pattern[: group.start()], pattern[group.end() :]
    return {one for choice in group[1].split("|") for one in alternatives(before + choice + after)}


def test_alternatives_expands_nested_choices():
    assert alternatives("a|b/(c|d/(e|f))") == {"a", "b/c", "b/d/e", "b/d/f"}


@pytest.mark.parametrize("name", GLOBS)
def test_every_glob_matches_a_file(name):
    assert [pattern for pattern in GLOBS[name] if not any(REPOSITORY.glob(pattern))] == []


def test_every_name_in_the_areas_of_planted_bugs_matches_a_module():
    modules = [path.relative_to(SOURCE).as_posix() for path in SOURCE.rglob("*.py")]
    patterns = sorted(one for pattern in AREAS for one in alternatives(pattern))
    assert [one for one in patterns if not any(re.match(one, module) for module in modules)] == []
