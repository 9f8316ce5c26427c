"""Builds the site from Markdown that also works in the repository. Run it with `make docs`."""

import json
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from textwrap import indent
from urllib.parse import unquote, urlsplit

from scripts import command_reference

SOURCE = Path("site-source")  # `docs_dir` in mkdocs.yml
SITE = Path("site")
BUILD_SECONDS_MAX = 600
PUBLISHED = (
    "README.md",
    "CHANGELOG.md",
    "CONTRIBUTING.md",
    "LICENSE",
    "bench/*.md",
    "bench/*.svg",
    "docs/**/*.md",
    "docs/images/*",
    "docs/site.css",
    "examples/*.md",
    "examples/*.py",
    "tests/DESIGN.md",
    "trioetcd/**/*.md",
    "trioetcd/raft/*.py",  # the Raft lesson links to these, and to the next two
    "trioetcd/node/consensus/*.py",
    "tests/raft/test_*.py",
)
LABELED_EXAMPLE = re.compile(r"^\*\*(asyncio|Blocking|Trio)\*\*\n\n(```.*?^```$)", re.MULTILINE | re.DOTALL)
"""A code block under a client's name in bold becomes a tab. The native tab syntax is unreadable in the repository."""
WORKER_FROM_DISK = """\
if (location.protocol === "file:") {
  const search = URL.createObjectURL(new Blob([%s], {type: "text/javascript"}));
  window.Worker = class extends Worker {
    constructor(url, options) {
      super(String(url).includes(%s) ? search : url, options);
    }
  };
}
"""
"""Starts the theme's search worker from its text. A browser refuses to start a worker from a file: URL."""


def copy_sources() -> None:
    """Copy the published files with their paths in the repository, so that relative links can leave `docs/`.

    The repository itself cannot be the source: Zensical 0.1.6 can hang on it, even if all other files are excluded.
    """
    for pattern in PUBLISHED:
        for path in Path().glob(pattern):
            copy = SOURCE / path
            copy.parent.mkdir(parents=True, exist_ok=True)
            if path.suffix == ".md":
                copy.write_text(convert_examples(path.read_text(encoding="utf-8")), encoding="utf-8")
            else:
                shutil.copyfile(path, copy)


def convert_examples(markdown: str) -> str:
    """Remove the tags that tests use to select code blocks, which Python-Markdown cannot parse, and create tabs."""
    untagged = re.sub(r"^(```\w+) \w+$", r"\1", markdown, flags=re.MULTILINE)
    return LABELED_EXAMPLE.sub(lambda found: f'=== "{found[1]}"\n\n{indent(found[2], "    ")}', untagged)


def enable_search_from_disk() -> None:
    """Make the search work when the site is opened from disk, where a page can load other files only as scripts.

    The `offline` plugin does the same, but loads a script from another host.
    """
    index = (SITE / "search.json").read_text(encoding="utf-8")
    (SITE / "search.js").write_text(f"var __index = {index}", encoding="utf-8")  # the theme's names
    (worker,) = SITE.glob("assets/javascripts/workers/search.*.js")
    script = WORKER_FROM_DISK % (json.dumps(worker.read_text(encoding="utf-8")), json.dumps(worker.name))
    (SITE / "worker_from_disk.js").write_text(script, encoding="utf-8")


def find_problems(site: Path) -> Iterator[str]:
    """Check the built pages, because Zensical checks neither the navigation nor every kind of link."""
    root = site.resolve()
    pages = {path: path.read_text(encoding="utf-8") for path in sorted(root.rglob("*.html")) if path.name != "404.html"}
    anchors = {path: set(re.findall(r' id="([^"]+)"', html)) for path, html in pages.items()}
    published = {path for path in root.rglob("*") if path.is_file()}
    for page, html in pages.items():
        name = page.relative_to(root)
        if "md-nav__link--active" not in html:
            yield f"{name} is not in the nav of mkdocs.yml"
        for link in sorted(set(re.findall(r'<(?:a|img) [^>]*\b(?:href|src)="([^"]+)"', html))):
            url = urlsplit(link)
            if url.scheme or url.netloc:
                continue
            target = (page.parent / unquote(url.path)).resolve() if url.path else page
            if target not in published:
                yield f"{name} links to {link}, which is not published"
            elif url.fragment and target in anchors and unquote(url.fragment) not in anchors[target]:
                yield f"{name} links to {link}, but that page has no such anchor"


def main() -> None:
    for folder in (SOURCE, SITE):
        if folder.exists():
            shutil.rmtree(folder)
    copy_sources()
    (SOURCE / command_reference.PATH).write_text(command_reference.render(), encoding="utf-8")
    command = [sys.executable, "-m", "zensical", "build", "--clean", "--strict"]
    try:
        status = subprocess.run(command, timeout=BUILD_SECONDS_MAX, check=False).returncode
    finally:
        shutil.rmtree(SOURCE)  # nobody should edit the copies
    if status:
        sys.exit(status)
    enable_search_from_disk()
    sys.exit("\n".join(find_problems(SITE)) or None)


if __name__ == "__main__":
    main()
