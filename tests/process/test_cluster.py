"""Three real members under load: killed in turn, one down until it needs a snapshot, and all killed together."""

from pathlib import Path

import pytest

from tests.harness.servers import cluster_of, running
from tests.process.progress import (
    ENTRIES_BEHIND,
    SNAPSHOT_FLAGS,
    check_everything_is_there,
    load,
    progress,
    wait_for_entries,
)

pytestmark = pytest.mark.process


@pytest.mark.timeout(400)
@pytest.mark.always
def test_acknowledged_writes_survive_killing_each_member_in_turn(tmp_path: Path) -> None:
    servers = cluster_of("trioetcd", tmp_path, count=3, extra=SNAPSHOT_FLAGS)
    with running(*servers), load(servers) as (writers, watchers):
        progress(writers, 20)
        for number, victim in enumerate(servers):
            others = [writer for writer in writers if writer.server is not victim]
            victim.kill()
            progress(others, 20)
            if number == 2:
                wait_for_entries(servers[:2], ENTRIES_BEHIND)
            victim.spawn()
            victim.wait_ready()
            progress(writers, 10)
        for server in servers:
            server.kill()
        for server in servers:
            server.spawn()
        for server in servers:
            server.wait_ready()
        progress(writers, 10)
    with running(*servers):
        check_everything_is_there(servers, writers, watchers)
    assert "applied snapshot" in servers[2].log_path.read_text(), "the third member must have caught up from a snapshot"
    assert all(watcher.resumed > 0 for watcher in watchers), (
        "every watcher must have reconnected and resumed its watch at least once"
    )
