"""README's first commands need only what README has installed."""

import re
import select
from functools import partial
from pathlib import Path
from typing import IO

import pytest

from tests.harness.servers import REPOSITORY
from tests.manual.page import Page


@pytest.mark.slow
@pytest.mark.process
def test_the_first_commands_run_without_etcdctl(tmp_path: Path) -> None:
    page = Page("../README.md", tmp_path)

    def has_output_after_a_write(events: IO[str]) -> bool:
        page.run("trioetcd put greeting again")
        return bool(select.select([events], [], [], 0.1)[0])

    try:
        page.start("trioetcd serve")
        page.wait_serving(page.here("--listen-client-urls http://127.0.0.1:2379"))
        (first_call,) = re.findall(r"^\.venv/bin/trioetcd .*", (REPOSITORY / "README.md").read_text(), re.MULTILINE)
        *commands, watch = page.blocks("Command line and HTTP")[0].splitlines()
        for is_used in (False, True):
            if is_used:
                page.compact()
            assert page.run(first_call) == "OK\n"
            assert "greeting\nhello\n" in page.run("\n".join(["etcdctl() { return 127; }", *commands]))
            events = page.talk(watch).stdout
            page.wait_for(partial(has_output_after_a_write, events), "an event")
            assert events.readline() == "PUT\n"
    finally:
        page.stop_all()
