"""`make docs` finds the broken links that Zensical accepts."""

from pathlib import Path

import pytest

from scripts.build_site import find_problems

IN_NAV = '<a href="index.html" class="md-nav__link--active">'


@pytest.mark.parametrize(
    ("html", "problem"),
    [
        (IN_NAV + '<a href="docs/a.html#there"><a href="https://example.com/x#y"><a id="x" href="#x">', None),
        ("", "is not in the nav of mkdocs.yml"),
        (IN_NAV + '<a href="Makefile">', "links to Makefile, which is not published"),
        (IN_NAV + '<a href="docs/">', "links to docs/, which is not published"),
        (IN_NAV + '<a href="/docs/a.html">', "links to /docs/a.html, which is not published"),
        (IN_NAV + '<img alt="" src="a.png">', "links to a.png, which is not published"),
        (IN_NAV + '<a href="#there">', "links to #there, but that page has no such anchor"),
        (IN_NAV + '<a href="docs/a.html#x">', "links to docs/a.html#x, but that page has no such anchor"),
    ],
)
def test_the_built_site_is_checked(tmp_path: Path, html: str, problem: str | None) -> None:
    (tmp_path / "docs").mkdir()
    (tmp_path / "docs/a.html").write_text('<a id="there" href="../index.html" class="md-nav__link--active">')
    (tmp_path / "index.html").write_text(html)
    assert list(find_problems(tmp_path)) == ([f"index.html {problem}"] if problem else [])
