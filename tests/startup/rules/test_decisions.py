"""Decisions about statements that are true only for a moment, which a simulated cluster rarely shows."""

import pytest
from msgspec.structs import replace

from trioetcd.config import InitialMember, MemberConfig, parse_url
from trioetcd.node.identity.conflicts import Stop
from trioetcd.node.identity.statement import Meeting, Statement
from trioetcd.startup.rules.decision import StartRefusal, decide
from trioetcd.startup.rules.joining import Joining
from trioetcd.startup.rules.rules import judge
from trioetcd.storage.identity.claims import Claim
from trioetcd.storage.identity.lineage import Lineage
from trioetcd.storage.members import Member

FIRST = Member(1, "first", ("http://first:2380",), ("http://first:2379",))
SECOND = Member(2, "", ("http://second:2380",))


def statement_of(member, *, origin, **fields):
    claim = Claim(origin=origin, term=2, applied=10)
    fields |= {"claim": claim, "revision": 1, "meeting": Meeting.MUTUAL}
    return Statement(member_id=member.id, cluster_id=7, peer_urls=member.peer_urls, **fields)


def test_an_evicted_member_does_not_yield_while_its_log_may_hold_writes_of_its_own():
    forced = statement_of(FIRST, origin=2, members=(FIRST,), lineage=Lineage(evicted=(SECOND.id,)), has_quorum=True)
    evicted = statement_of(SECOND, origin=1, members=(FIRST, SECOND))
    assert judge(evicted, forced) is None
    assert isinstance(judge(replace(evicted, is_replayed=True), forced), Stop)


def config_of_second(state="existing"):
    first, second = ((parse_url(one.peer_urls[0]),) for one in (FIRST, SECOND))
    return MemberConfig(
        name="second",
        initial_cluster=(InitialMember("first", first), InitialMember("second", second)),
        initial_advertise_peer_urls=second,
        initial_cluster_state=state,
    )


@pytest.mark.parametrize("evidence", ["directory", "client URLs"])
def test_an_empty_member_does_not_join_under_an_id_that_has_run_according_to_any_peer(evidence):
    config = config_of_second()
    lagging = statement_of(FIRST, origin=1, members=(FIRST, SECOND))
    assert isinstance(decide(config, None, [lagging], {}), Joining)
    witness = replace(lagging, lineage=Lineage(directories={SECOND.id: 5}))
    if evidence == "client URLs":
        witness = replace(lagging, members=(FIRST, SECOND._replace(client_urls=("http://second:2379",))))
    refusal = decide(config, None, [lagging, witness], {})
    assert isinstance(refusal, StartRefusal)
    assert "has run before" in refusal.message


@pytest.mark.parametrize("state", ["new", "existing"])
@pytest.mark.parametrize("order", [1, -1])
def test_a_peer_that_still_lists_the_former_member_does_not_keep_its_successor_from_joining(state, order):
    former = Member(3, "second", SECOND.peer_urls, ("http://second:2379",))
    lagging = statement_of(FIRST, origin=1, members=(FIRST, former))
    current = replace(lagging, members=(FIRST, SECOND), claim=lagging.claim._replace(applied=12))
    assert decide(config_of_second(state), None, [lagging, current][::order], {}).own == SECOND
