"""The dashboard recognizes a standby by its status, not by the text of an error."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner

from tests.frontend.ui.browser import browsing, chromium
from tests.frontend.ui.dashboard import VALUE, says, shows
from trioetcd.api.errors import Code
from trioetcd.cli import main
from trioetcd.testing.server import MemoryServer

pytestmark = pytest.mark.process


@pytest.fixture
def standby_url() -> Iterator[str]:
    chromium()  # Skips the test before any member starts.
    with MemoryServer(2) as source, MemoryServer(enable_ui=True) as standby:  # the size changes the cluster ID
        with source.connect() as client:
            client.compact(client.put("k", "v").header.revision)
        flags = [f"--source-endpoints={source.endpoints[0]}", f"--endpoints={standby.endpoints[0]}"]
        assert CliRunner().invoke(main, ["standby", "rejoin", "--discard-local-data", *flags]).exit_code == 0
        yield standby.endpoints[0]


async def test_a_link_to_the_keys_of_a_standby_works_whatever_its_refusal_says(
    standby_url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("trioetcd.node.service.kv.READ_ONLY", (Code.UNAVAILABLE, "etcdserver: reworded"))
    async with browsing(chromium(), tmp_path) as page:
        await page.open(f"{standby_url}/ui/#/keys")
        found = "document.querySelector('.found').textContent"
        assert await page.wait(f"{found} || document.body.textContent.match('reworded')") == "1 key"


async def test_a_standby_has_a_banner_and_its_keys_are_read_only(standby_url: str, tmp_path: Path) -> None:
    async with browsing(chromium(), tmp_path) as page:
        await page.open(f"{standby_url}/ui/#/keys?key=k")
        await says(page, "This cluster is a standby", "#notices")
        await shows(page, "v")
        await says(page, "Read-only: this cluster is a standby.", ".key")
        assert await page.value(f"{VALUE}.readOnly")
