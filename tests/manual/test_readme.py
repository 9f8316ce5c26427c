"""README's first commands need only what README has installed, and its examples print what it shows."""

import re
import sys
from pathlib import Path

import pytest

from tests.harness.servers import REPOSITORY
from tests.manual.page import Page
from tests.manual.programs import FENCED

README = (REPOSITORY / "README.md").read_text()


@pytest.mark.process
@pytest.mark.always
def test_the_first_commands_run_without_etcdctl(tmp_path: Path) -> None:
    page = Page("../README.md", tmp_path)
    try:
        page.start("trioetcd serve")
        page.wait_serving(page.here("--listen-client-urls http://127.0.0.1:2379"))
        (first_call,) = re.findall(r"^\.venv/bin/trioetcd .*", README, re.MULTILINE)
        (session,) = re.findall(r"^```console\n(.*?)^```$", README, re.MULTILINE | re.DOTALL)
        (program,) = FENCED.findall(README)
        (embedded,) = re.findall(r"^```python embedded\n(.*?)^```$", README, re.MULTILINE | re.DOTALL)
        for is_used in (False, True):
            if is_used:
                page.compact()
            assert page.run(first_call) == "OK\n"
            for step in session.split("$ ")[1:]:
                command, output = step.split("\n", 1)
                assert page.run(f"etcdctl() {{ return 127; }}\n{command}") == output
            for code in (program, embedded):
                (tmp_path / "example.py").write_text(page.here(code))
                assert page.run(f"{sys.executable} example.py").splitlines() == re.findall(r"print.*  # (.*)", code)
    finally:
        page.stop_all()
