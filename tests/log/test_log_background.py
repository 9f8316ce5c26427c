"""Buffered logging to outputs that block or fail."""

import errno
import json
import os
import queue
import threading
from pathlib import Path

import pytest

from trioetcd.config import LogConfig
from trioetcd.log import LogSink, make_logger
from trioetcd.log.background import BUFFER_BYTES_MAX, BackgroundWriter
from trioetcd.log.files import LogFile


@pytest.mark.parametrize("is_blocking", [True, False])
def test_lines_are_written_in_order_and_buffer_overflow_is_reported_as_dropped_lines(is_blocking: bool) -> None:
    reading, writing = os.pipe()
    os.set_blocking(writing, is_blocking)
    with os.fdopen(reading, "rb") as pipe, os.fdopen(writing, "wb"):
        sink = LogSink(descriptors=[writing], buffered=True)
        log = make_logger(LogConfig(format="json"), sink=sink)
        for number in range(100):
            log.info("line", number=number, text="x" * 100_000)
        numbers = []
        while "number" in (event := json.loads(pipe.readline())):
            numbers.append(event["number"])
        sink.flush()
    assert numbers == list(range(BUFFER_BYTES_MAX // 100_000))
    assert event["msg"].startswith("dropped log lines")
    assert event["lines"] == sink.lost_lines == 100 - len(numbers)


def test_a_blocked_log_output_does_not_delay_other_outputs(tmp_path: Path) -> None:
    released, written = threading.Event(), queue.Queue()
    stalled, working = LogFile(tmp_path / "stalled"), LogFile(tmp_path / "working")
    stalled.write, working.write = lambda _: released.wait(), written.put
    sink = LogSink(files=[stalled, working], buffered=True)
    sink.msg(b"1\n")
    sink.msg(b"2\n")
    assert [written.get(), written.get()] == [b"1\n", b"2\n"]
    released.set()
    stalled.close()
    working.close()


def test_the_number_of_failed_writes_is_reported_after_the_output_recovers() -> None:
    def write(line: bytes) -> None:
        if line == b"fails":
            raise OSError(errno.ENOSPC, "the disk is full")

    losses = queue.Queue()
    writer = BackgroundWriter(write, report_loss=losses.put)
    for line in (b"fails", b"fails", b"works"):
        writer.write(line)
    assert losses.get() == 2
