"""A failure's report shows the faults and the program's log records in one order."""

import asyncio
import logging
import re
import time
from pathlib import Path

import pytest

from tests.testing.projects import OURS, reports, run_pytest

pytestmark = pytest.mark.etcd(size=1, start="2030-01-01T00:00Z")

LOG = logging.getLogger("app")
PAGE = Path(__file__).parents[2] / "docs" / "PYTEST.md"


def timeline(etcd, *, with_members=False):
    """Return its lines, with only the seconds of their times."""
    text = getattr(etcd, "_etcd", etcd)._logs.of_test(with_members=with_members)
    return re.sub(r"^\S+ \d\d:\d\d:(\d\d)\S+", r"\1", text, flags=re.MULTILINE).splitlines()


async def test_records_and_faults_are_in_order_and_name_their_process(virtual_etcd_aio):
    def work():
        time.sleep(2)
        LOG.error("late", exc_info=KeyError("k"))

    async def main():
        LOG.warning("job %d", 7)
        await asyncio.to_thread(work)

    process = virtual_etcd_aio.spawn(main, "a")
    await asyncio.sleep(1.5)
    await virtual_etcd_aio.cut_connections()
    await process.wait()
    LOG.warning("done")
    assert timeline(virtual_etcd_aio) == [
        "00 spawn  process=a",
        "00 [a] WARNING app: job 7",
        "01 cut_connections",
        "02 [a] ERROR app: late (KeyError('k'))",
        "02 exit  process=a  status=0",
        "02 [test] WARNING app: done",
    ]


async def test_a_frozen_process_does_not_seem_to_run(virtual_etcd_aio):
    async def main():
        async with virtual_etcd_aio.connect() as client, client.lock("job", ttl=2):
            await asyncio.Event().wait()

    process = virtual_etcd_aio.spawn(main, "a")
    await asyncio.sleep(0.5)
    process.freeze()
    await asyncio.sleep(3)
    assert set(re.findall(r"^\d+ \[(.*?)\]", "\n".join(timeline(virtual_etcd_aio)), re.MULTILINE)) == {
        "client of frozen a"
    }


async def test_a_trio_test_has_a_timeline_too(virtual_etcd):
    LOG.warning("before")
    await virtual_etcd.cut_connections()
    assert timeline(virtual_etcd) == ["00 [test] WARNING app: before", "00 cut_connections"]


@pytest.mark.parametrize("place", ["logger", "handler"])
async def test_the_programs_filters_apply(place, virtual_etcd_aio, monkeypatch):
    def redact(record):
        record.args = ("***",)
        return True

    monkeypatch.setattr(LOG, "handlers", [handler := logging.Handler()])
    handler.emit = lambda _: None
    monkeypatch.setattr(LOG if place == "logger" else handler, "filters", [redact])
    LOG.warning("password %s", "secret")
    assert timeline(virtual_etcd_aio) == ["00 [test] WARNING app: password ***"]


async def test_a_record_is_one_printable_line_of_bounded_length(virtual_etcd_aio, monkeypatch):
    monkeypatch.setattr(LOG, "propagate", False)  # pytest's handler raises the error of a bad format
    monkeypatch.setattr(LOG, "handlers", [logging.NullHandler()])
    LOG.warning("a\nb\x1b[2J\udc80é")
    LOG.warning("x" * 1000)
    LOG.warning("%d", "text")
    odd, long, broken = timeline(virtual_etcd_aio)
    assert odd.endswith(r"a\nb\x1b[2J\udc80é")
    assert (len(long), long[-4:]) == (313, "x...")
    assert "could not be formatted: TypeError" in broken


async def test_only_the_last_records_are_shown_but_all_faults(virtual_etcd_aio):
    await virtual_etcd_aio.cut_connections()
    for number in range(205):
        LOG.warning("%d", number)
    heading, fault, first, *rest = timeline(virtual_etcd_aio)
    assert heading.startswith("(5 earlier log records are left out; --etcd-logs")
    assert (fault, first, len(rest)) == ("00 cut_connections", "00 [test] WARNING app: 5", 199)
    assert "00 [test] WARNING app: 0" in timeline(virtual_etcd_aio, with_members=True)


STRUCTURED = """
import asyncio, structlog

log = structlog.get_logger()

async def main():
    log.info("claimed", job=7)
    try:
        await asyncio.Event().wait()
    finally:
        log.info("stopped")

async def test_fails(virtual_etcd_aio):
    virtual_etcd_aio.spawn(main, "a")
    await asyncio.sleep(1)
    assert False
"""


@pytest.mark.process
def test_the_manuals_line_connects_structlog(tmp_path):
    line = re.search(r"`(structlog\.configure\(.*?)`", PAGE.read_text())[1]
    (tmp_path / "conftest.py").write_text(f"import structlog\n{line}")
    (tmp_path / "test_app.py").write_text(STRUCTURED)
    report = reports(run_pytest(tmp_path, OURS, "--log-level=INFO"))["test_fails"]
    assert "--log-level" not in report
    assert re.search(r"spawn  process=a\n.* \[a\] INFO .*claimed +job=7\n.* \[a, after the test\] .*stopped", report)
