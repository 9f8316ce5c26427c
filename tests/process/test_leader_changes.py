"""The logs of three real members show why the leader changed."""

import json
import os
import signal
import time

import pytest

from tests.harness.servers import cluster_of, running
from tests.process.client import call

pytestmark = pytest.mark.process

WAIT_SECONDS = 60
TIMED_OUT = {"msg": "campaigning for leadership", "reason": "no leader made contact within the election timeout"}


def wait_until(find):
    deadline = time.monotonic() + WAIT_SECONDS
    while not (found := find()):
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.05)
    return found


class Logs:
    """The lines that are logged after the members have agreed on a leader."""

    def __init__(self, servers, ids):
        def agreed():
            leaders = {call(one, "/v3/maintenance/status", {}).get("leader") for one in servers}
            return len(leaders) == 1 and leaders.pop()

        self.leader_id = f"{int(wait_until(agreed)):x}"
        (self.leader,) = (one for one in servers if ids[one.name] == self.leader_id)
        self.followers = [one for one in servers if one is not self.leader]
        self._offsets = {one.name: one.log_path.stat().st_size for one in servers}

    def expect(self, servers, wanted):
        """Wait for a line with these fields in one of the logs, and return it."""

        def find():
            texts = [one.log_path.read_bytes()[self._offsets[one.name] :].split(b"\n")[:-1] for one in servers]
            lines = [json.loads(line) for text in texts for line in text if line.startswith(b"{")]
            return next((line for line in lines if wanted.items() <= line.items()), None)

        return wait_until(find)

    def expect_election(self):
        won = self.expect(self.followers, {"msg": "won the election"})
        granted = self.expect([self.leader, *self.followers], {"msg": "granted a vote", "term": won["term"]})
        assert granted["candidate"] in won["voters"]


def send(number, *servers):
    for server in servers:
        os.kill(server.pid, number)


def test_the_logs_explain_a_transfer_a_freeze_a_lost_quorum_and_a_kill(tmp_path):
    servers = cluster_of("trioetcd", tmp_path, count=3, extra=["--log-level=info"])
    with running(*servers):
        members = call(servers[0], "/v3/cluster/member/list", {})["members"]
        ids = {member["name"]: f"{int(member['ID']):x}" for member in members}

        logs = Logs(servers, ids)
        target = ids[logs.followers[0].name]
        call(logs.leader, "/v3/maintenance/transfer-leadership", {"targetID": str(int(target, 16))})
        logs.expect([logs.leader], {"msg": "started a leadership transfer", "to": target})
        logs.expect([logs.leader], {"msg": "stepped down as leader", "reason": "leadership is being transferred"})
        logs.expect(logs.followers, {"reason": "the leader is transferring leadership"})
        logs.expect_election()

        logs = Logs(servers, ids)
        send(signal.SIGSTOP, logs.leader)
        try:
            logs.expect(logs.followers, TIMED_OUT | {"previous-leader": logs.leader_id})
            logs.expect_election()
        finally:
            send(signal.SIGCONT, logs.leader)
        logs.expect([logs.leader], {"msg": "stepped down as leader"})

        logs = Logs(servers, ids)
        send(signal.SIGSTOP, *logs.followers)
        try:
            line = logs.expect([logs.leader], {"reason": "a quorum did not respond within the election timeout"})
            logs.expect([logs.leader], TIMED_OUT)
        finally:
            send(signal.SIGCONT, *logs.followers)
        assert set(line["unresponsive"]) == {ids[one.name] for one in logs.followers}
        logs.expect(servers, {"msg": "won the election"})

        logs = Logs(servers, ids)
        logs.leader.kill()
        logs.expect(logs.followers, {"msg": "the leader is down: its address refuses connections"})
        logs.expect(logs.followers, {"msg": "campaigning for leadership"})
        logs.expect_election()
