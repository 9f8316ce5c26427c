"""The sessions benchmark counts renewals and losses on a real cluster."""

import re

import pytest

from bench import sessions
from bench.options import parse_arguments
from tests.harness.calls import call
from tests.harness.servers import Server


@pytest.mark.process
def test_only_a_revoked_session_is_lost_when_the_leader_is_killed(monkeypatch) -> None:
    kill = Server.kill

    def revoke_and_kill(leader: Server) -> None:
        monkeypatch.setattr(Server, "kill", kill)
        call(leader, "/v3/lease/revoke", call(leader, "/v3/lease/leases", {})["leases"][0])
        kill(leader)

    monkeypatch.setattr(Server, "kill", revoke_and_kill)
    monkeypatch.setattr(sessions, "SESSIONS", (12,))
    results = sessions.measure(parse_arguments([("sessions", "")], ["sessions", "--servers=trioetcd", "--rounds=1"]))
    [figures] = results["samples"][12]["trioetcd"]
    assert figures.keys() == sessions.ROWS.keys()
    assert figures["cluster_us"] > figures["leader_us"] > 0
    assert [figures[name] for name in ("lost_opening", "lost_steady", "lost_kill", "leases_lost")] == [0, 0, 1, 1]


def test_the_table_shows_a_loss_in_one_of_three_rounds() -> None:
    rounds = [dict.fromkeys(sessions.ROWS, 0) | {"lost_kill": lost} for lost in (0, 7, 0)]
    assert re.search(r"Sessions lost after the kill +\| 7 ", sessions.page({"samples": {1000: {"trioetcd": rounds}}}))
