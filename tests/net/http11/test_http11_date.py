"""Responses carry the current Date, whether or not their headers are cached."""

import pytest
import trio

from trioetcd.net.http11 import DateField, prepare_head


@pytest.mark.parametrize("is_running", [False, True])
async def test_date_and_content_length_are_set_per_response(autojump_clock, nursery, is_running) -> None:
    date = DateField(trio.current_time)
    if is_running:
        nursery.start_soon(date.run)
    for pause in (0.1, 0.3, 0.7, 0.2, 20, 0.95):
        await trio.sleep(pause)
        now = b"Date: Thu, 01 Jan 1970 00:00:%02d GMT\r\n" % trio.current_time()
        for status, body in ((200, b"a"), (200, b"b"), (404, b"a"), (200, b"ab")):
            head = prepare_head(status, [])
            assert date.response(head, body) == head + now + b"Content-Length: %d\r\n\r\n" % len(body) + body
