"""Finds the commands that the checks run as written."""

import re

from tests.harness.servers import REPOSITORY


def blocks(heading: str, *, page: str = "CONTAINERS.md", language: str = "sh") -> list[str]:
    """Return the code blocks between a heading and the next one."""
    text = (REPOSITORY / "docs" / page).read_text()
    (section,) = re.findall(rf"^##+ {re.escape(heading)}\n(.*?)(?=^##+ |\Z)", text, re.MULTILINE | re.DOTALL)
    found = re.findall(rf"^```{language}\n(.*?)^```$", section, re.MULTILINE | re.DOTALL)
    assert found, f"the section {heading!r} of {page} has no {language} blocks"
    return found
