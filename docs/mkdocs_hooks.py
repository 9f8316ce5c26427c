"""MkDocs hooks that let the same Markdown work in the repository and on the site."""

import json
import re
from pathlib import Path
from textwrap import indent

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files

ROOT = Path(__file__).parent.parent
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


def on_files(files: Files, config: MkDocsConfig) -> Files:
    """Publish files at their paths in the repository, so that relative links can leave `docs/`."""
    theme_files = [file for file in files if file.src_dir != config.docs_dir]
    published = [
        File(path.relative_to(ROOT).as_posix(), str(ROOT), config.site_dir, config.use_directory_urls)
        for pattern in PUBLISHED
        for path in sorted(ROOT.glob(pattern))
    ]
    return Files([*theme_files, *published])


def on_page_markdown(markdown: str, **_: object) -> str:
    """Remove the tags that tests use to select code blocks, which Python-Markdown cannot parse, and create tabs."""
    untagged = re.sub(r"^(```\w+) \w+$", r"\1", markdown, flags=re.MULTILINE)
    return LABELED_EXAMPLE.sub(lambda found: f'=== "{found[1]}"\n\n{indent(found[2], "    ")}', untagged)


def on_post_build(config: MkDocsConfig) -> None:
    """Make the search work when the site is opened from disk, where a page can load other files only as scripts.

    The theme's `offline` plugin does the same, but loads a script from another host.
    """
    site = Path(config.site_dir)
    index = (site / "search/search_index.json").read_text(encoding="utf-8")
    (site / "search/search_index.js").write_text(f"var __index = {index}", encoding="utf-8")  # the theme's names
    (worker,) = site.glob("assets/javascripts/workers/search.*.js")
    script = WORKER_FROM_DISK % (json.dumps(worker.read_text(encoding="utf-8")), json.dumps(worker.name))
    (site / "search/worker_from_disk.js").write_text(script, encoding="utf-8")
