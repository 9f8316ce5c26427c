"""The README's table of pages and the site's navigation list the same pages in the same groups."""

from __future__ import annotations

import re

import yaml

from tests.harness.servers import REPOSITORY


def first_page(entry: object) -> object:
    """Return an entry's path. The README links only to the first page of a subgroup."""
    while isinstance(entry, dict | list):
        entry = next(iter(entry.values() if isinstance(entry, dict) else entry))
    return entry


def test_the_readme_and_the_site_group_the_pages_alike() -> None:
    _overview, *groups = yaml.safe_load((REPOSITORY / "mkdocs.yml").read_text())["nav"]
    site = [(title, list(map(first_page, pages))) for group in groups for title, pages in group.items()]
    rows = re.findall(r"^\| (\w+) \| (\[.*)$", (REPOSITORY / "README.md").read_text(), re.MULTILINE)
    assert [(title, re.findall(r"\]\((.+?)\)", links)) for title, links in rows] == site
