"""The queue that an earlier release has stored is delivered on time, and with its attempts."""

import time
from queue import Empty
from types import SimpleNamespace

import pytest

from tests.compatibility.frozen.archive import HOLDERS, thaw
from tests.compatibility.frozen.members import portable
from tests.harness.servers import running
from trioetcd.client import blocking
from trioetcd.client.recipes.queues import delays

pytestmark = pytest.mark.process
WRITING_SECONDS_MAX = 60


@pytest.mark.parametrize("release", HOLDERS["queue"])
@pytest.mark.always
def test_every_item_is_delivered_once_on_time_and_with_its_attempts(tmp_path, monkeypatch, release):
    def drain(seconds):
        monkeypatch.setattr(delays, "time", SimpleNamespace(time=lambda: frozen_at + seconds))
        delivered = []
        for _ in range(queue.qsize()):
            with queue.claim(timeout=0) as item:
                delivered.append((item.value.decode(), item.attempt))
        with pytest.raises(Empty):
            queue.get_nowait()
        return sorted(delivered)

    def withheld_for(ttl):
        return sorted((value, count + 1) for value, (count, seconds) in expected["items"].items() if seconds == ttl)

    expected, offset = thaw(release, "queue", tmp_path)
    frozen_at = time.time() + offset
    (server,) = portable(tmp_path, clock_offset_seconds=offset)
    with running(server), blocking.connect(server.client_url) as client:
        queue = client.queue(expected["name"])
        assert drain(0) == withheld_for(0)
        for lease_id, ttl in expected["ttls"].items():
            if ttl == "600":  # the workers' leases
                client.lease_revoke(int(lease_id))
        assert drain(0) == withheld_for(600)
        for seconds in (1800, 3600):
            assert drain(seconds - WRITING_SECONDS_MAX) == []
            assert drain(seconds) == withheld_for(seconds)
        assert not client.get("app/jobs/", prefix=True)
        assert not client.get("app/__jobs/", prefix=True)
