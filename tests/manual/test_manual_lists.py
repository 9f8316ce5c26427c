"""The site's Markdown parser is not GitHub's, and must be configured to read lists in the same way."""

import re

import pytest
import yaml

from tests.harness.servers import REPOSITORY


@pytest.mark.always
def test_bullets_that_follow_numbered_steps_are_a_list_of_their_own() -> None:
    markdown = pytest.importorskip("markdown", reason="no Markdown: `make docs` installs it")
    entries = yaml.safe_load((REPOSITORY / "mkdocs.yml").read_text())["markdown_extensions"]
    extensions = [entry if isinstance(entry, str) else next(iter(entry)) for entry in entries]
    html = markdown.markdown("1. First\n2. Second\n\n- A remark\n", extensions=extensions)
    assert re.findall(r"<(ol|ul|li)>", html) == ["ol", "li", "li", "ul", "li"]
