"""The README's guide, the index of the reference and the site's navigation list the same pages in the same groups."""

import posixpath
import re

import yaml

from scripts import command_reference
from scripts.build_site import PUBLISHED
from tests.harness.servers import REPOSITORY

INDEX = "docs/REFERENCE.md"
NAV = yaml.safe_load((REPOSITORY / "mkdocs.yml").read_text())["nav"]


def pages_in(entry: object) -> list[str]:
    if isinstance(entry, str):
        return [entry]
    return [page for inner in (entry.values() if isinstance(entry, dict) else entry) for page in pages_in(inner)]


def site_groups(groups: list[dict[str, list[object]]]) -> list[tuple[str, list[str]]]:
    """A table links only to the first page of a subgroup."""
    return [(title, [pages_in(one)[0] for one in entries]) for group in groups for title, entries in group.items()]


def table_groups(page: str) -> list[tuple[str, list[str]]]:
    folder = posixpath.dirname(page)
    rows = re.findall(r"^\| (\w+) \| (\[.*)$", (REPOSITORY / page).read_text(), re.MULTILINE)
    return [
        (title, [posixpath.normpath(posixpath.join(folder, link)) for link in re.findall(r"\]\((.+?)\)", links)])
        for title, links in rows
    ]


def test_the_readme_and_the_site_group_the_guide_alike() -> None:
    _overview, *guide, _reference = NAV
    assert table_groups("README.md") == site_groups(guide)


def test_the_index_and_the_site_group_the_reference_alike() -> None:
    index, *groups = NAV[-1]["Reference"]
    assert pages_in(index) == [INDEX]
    assert f"]({INDEX})" in (REPOSITORY / "README.md").read_text()
    assert table_groups(INDEX) == site_groups(groups)


def test_every_page_is_listed_exactly_once() -> None:
    published = {path for pattern in PUBLISHED for path in REPOSITORY.glob(pattern) if path.suffix == ".md"}
    published.add(REPOSITORY / command_reference.PATH)
    assert sorted(pages_in(NAV)) == sorted(path.relative_to(REPOSITORY).as_posix() for path in published)
