"""The runbook "A queue is stuck" in docs/TROUBLESHOOTING.md, run as written."""

import os
import pty
import re
import subprocess

import pytest

from tests.manual.page import SECONDS_MAX, Page
from trioetcd.client import LeaseLost
from trioetcd.testing.server import MemoryServer

pytestmark = pytest.mark.process


def answer_yes(page, command):
    keyboard, terminal = pty.openpty()
    try:
        os.write(keyboard, b"y\n")
        options = {"env": page.environment, "stdin": terminal, "timeout": SECONDS_MAX}
        return subprocess.run(["bash", "-ec", command], capture_output=True, text=True, check=True, **options).stdout
    finally:
        os.close(keyboard)
        os.close(terminal)


def test_the_runbook_frees_requeues_and_clears_the_items(tmp_path):
    page = Page("TROUBLESHOOTING.md", tmp_path)
    find, revoke, requeue, clear = page.blocks("A queue is stuck")
    with MemoryServer() as etcd, etcd.connect() as client, etcd.connect() as worker:
        page.environment["ETCDCTL_ENDPOINTS"] = etcd.endpoints[0]
        mails = client.queue("app/mails")
        for value in "failed", "stuck":
            mails.put(value)
        with mails.claim() as mail:
            mail.set_aside("app/failed-mails")
        with pytest.raises(LeaseLost), worker.queue("app/mails").claim(ttl=600):  # noqa: PT012 # raised on leaving it
            shown = page.run(find)
            assert re.search(r"\napp/failed-mails +1 +0 +0 +-\napp/mails +0 +0 +1 +-\n", shown), shown
            page.environment["LEASE"] = re.search(r"\nclaimed +1 +- +\S.* (\w{16}) +stuck\n", shown)[1]
            page.run(revoke)
        page.run(requeue)
        assert [item.value for item in mails.items()] == [b"stuck", b"failed", b"mail 7"]
        before = [*mails.items()]
        undo = re.search(r"Deleted 3 items. To undo that, run:\n(.*)\n", answer_yes(page, clear))[1]
        assert not [*mails.items()]
        page.run(undo)
        assert [(item.id, item.attempts) for item in mails.items()] == [(item.id, item.attempts) for item in before]
        assert [mails.get() for _ in before] == [b"stuck", b"failed", b"mail 7"]
