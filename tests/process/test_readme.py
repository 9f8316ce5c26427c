"""README's first commands need only what README has installed."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.harness.servers import REPOSITORY
from tests.process.page import Page


@pytest.mark.slow
@pytest.mark.process
def test_the_first_commands_run_without_etcdctl(tmp_path: Path) -> None:
    page = Page("../README.md", tmp_path)
    try:
        page.start("trioetcd serve")
        page.wait_serving(page.here("--listen-client-urls http://127.0.0.1:2379"))
        (first_call,) = re.findall(r"^\.venv/bin/trioetcd .*", (REPOSITORY / "README.md").read_text(), re.MULTILINE)
        assert page.run(first_call) == "OK\n"
        *commands, watch = page.blocks("Command line and HTTP")[0].splitlines()
        assert "greeting\nhello\n" in page.run("\n".join(["etcdctl() { return 127; }", *commands]))
        assert page.talk(watch).stdout.readline() == "PUT\n"
    finally:
        page.stop_all()
