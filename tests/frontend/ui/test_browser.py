"""The helper that drives the browser, which must not fail a test because of its own timing."""

import json

import pytest

from tests.frontend.ui.browser import Page, PageError


class Scripted:
    """A DevTools connection that returns these responses in turn."""

    def __init__(self, *responses):
        self._responses = iter(responses)

    async def send_message(self, text):
        self._id = json.loads(text)["id"]

    async def get_message(self):
        return json.dumps({"id": self._id, **next(self._responses)})


@pytest.mark.parametrize("message", ["Inspected target navigated or closed", "Execution context was destroyed."])
async def test_a_wait_continues_on_the_next_document(autojump_clock, message):
    page = Page(Scripted({"error": {"message": message}}, {"result": {"result": {"value": 7}}}))
    assert await page.wait("answer") == 7


async def test_other_errors_end_a_wait(autojump_clock):
    with pytest.raises(PageError, match="Invalid parameters"):
        await Page(Scripted({"error": {"message": "Invalid parameters"}})).wait("answer")
