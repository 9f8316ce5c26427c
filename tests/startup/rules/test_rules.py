"""The table of verdicts, judged without running members."""

from itertools import combinations

import pytest
from msgspec.structs import replace

from tests.startup.rules.statements import SIDES
from trioetcd.node.identity.statement import Meeting
from trioetcd.startup.rules.facts import Fact, facts_about
from trioetcd.startup.rules.rules import RULES, Verdict, judge, rule_for, stops_force

STOPS = (Verdict.STOP, Verdict.MARK)

EXAMPLES = {
    "not-met": ("empty pair: a serves", "original: c"),
    "lost-directory": ("empty pair: a serves wrote", "restored with a token: c"),
    "peer-lost-directory": ("original: c", "empty pair: a serves wrote"),
    "same-side": ("original: a", "original: c serves wrote"),
    "start-of-lone-restore": ("restored without flags, unelected: e starts", "original: a serves"),
    "lone-restore": ("restored without flags: e serves", "original: a serves"),
    "start-of-second-lone-restore": ("restored without flags, unelected: e starts", "restored alone at a: a serves"),
    "second-lone-restore": ("restored alone at a: a serves", "restored without flags: e serves"),
    "neighbors": ("forced at a: a serves", "restored alone at c: c serves wrote"),
    "listed-before-election": ("empty: a", "alone at c: c serves"),
    "start-beside-other-data": ("empty pair: a starts", "alone at c: c serves"),
    "start-after-rollback": ("original: a starts", "rolled back: c serves"),
    "start-beside-former-member": ("forced at a: a starts", "original: c serves"),
    "start-after-eviction": ("original: c starts", "forced at a: a serves"),
    "start-after-restore": ("original: a starts", "restored alone at c: c serves"),
    "start-of-partial-restore": ("restored, unelected: a starts", "original: c serves"),
    "start-of-earlier-cluster": ("original: a starts", "created again: c serves"),
    "start": ("restored, unelected: a starts", "original: c"),
    "dormant": ("original: a wrote", "restored: c wrote"),
    "conflict": ("forced at a: a serves wrote", "original: c serves wrote"),
    "ahead": ("original: c serves wrote", "forced at a: a serves"),
    "rolled-back": ("rolled back: a serves", "original: c wrote"),
    "peer-not-serving": ("forced at a: a serves", "original: c wrote"),
    "listed": ("empty pair: a serves", "alone at c: c serves"),
    "behind": ("forced at a: a serves", "original: c serves wrote"),
    "evicted": ("original: c serves", "forced and grown: d serves"),
    "tie": ("restored alone at c: c serves", "original: a serves"),
    "otherwise": ("original: a serves", "restored alone at c: c serves"),
}


def statement_of(text):
    side, _, rest = text.partition(": ")
    address, *words = rest.split()
    return SIDES[side].statement(address, has_quorum="serves" in words, has_write="wrote" in words)


@pytest.mark.parametrize("rule", RULES, ids=lambda rule: rule.name)
def test_each_row_decides_its_scenario(rule):
    own, other = map(statement_of, EXAMPLES[rule.name])
    other = replace(other, meeting=Meeting.NONE if rule.name == "not-met" else Meeting.MUTUAL)
    is_starting = "starts" in EXAMPLES[rule.name][0]
    assert rule_for(own, other, is_starting=is_starting).name == rule.name
    verdict = judge(own, other, is_starting=is_starting)
    assert verdict is None if rule.verdict is Verdict.CONTINUE else other.label in verdict.reason


def test_a_member_that_joined_or_moved_to_another_clusters_address_has_not_lost_its_directory():
    own, other = map(statement_of, EXAMPLES["lost-directory"])
    assert rule_for(replace(own, is_founder=False), replace(other, meeting=Meeting.MUTUAL)).verdict not in STOPS


@pytest.mark.parametrize(("witness", "stops"), [("grown: c", True), ("other token: c", False)])
def test_founders_yield_to_a_cluster_that_was_never_restored_only_if_they_have_its_token(witness, stops):
    other = replace(statement_of(witness), meeting=Meeting.MUTUAL)
    rule = rule_for(statement_of("empty pair: b serves"), other)
    assert (rule.verdict in STOPS) == stops


@pytest.mark.parametrize("witness", ["original: c", "restored with a token: c"])
def test_old_data_on_a_machine_that_was_just_added_does_not_stop_the_cluster(witness):
    own = statement_of("empty pair: a serves wrote")
    own = replace(own, members=(*own.members[:2], own.members[2]._replace(id=9, name="")))
    assert rule_for(own, replace(statement_of(witness), meeting=Meeting.MUTUAL)).verdict not in STOPS


@pytest.mark.parametrize(("serving", "is_refused"), [("original: c serves", True), ("created again: c serves", False)])
def test_without_a_meeting_only_its_own_cluster_refuses_a_force(serving, is_refused):
    assert stops_force(statement_of("original: a"), statement_of(serving)) == is_refused


def test_every_pair_of_statements():
    statements = [(name, one) for name, side in SIDES.items() for one in side.statements()]
    deciding = set()
    for (name, one), (other_name, other) in combinations(statements, 2):
        if one.peer_urls == other.peer_urls:
            continue
        for meeting in Meeting:
            pair = replace(one, meeting=meeting), replace(other, meeting=meeting)
            try:
                deciding |= check_pair(*pair, sides=(name, other_name))
            except AssertionError as error:
                error.add_note(f"{name} and {other_name}, {meeting}\n{one}\n{other}")
                raise
    assert deciding == set(RULES)


def check_pair(*pair, sides):
    views = (pair, pair[::-1])
    rules = [rule_for(own, other) for own, other in views]
    starts = [rule_for(own, other, is_starting=True) for own, other in views if not own.has_quorum]
    verdicts = [rule.verdict for rule in rules]
    if pair[0].meeting is Meeting.NONE:
        assert {rule.verdict for rule in (*rules, *starts)} == {Verdict.CONTINUE}
        return set(rules)
    assert len({side for side, verdict in zip(sides, verdicts, strict=True) if verdict in STOPS}) <= 1, (
        "both sides stop"
    )
    assert set(verdicts) != {Verdict.CONFLICT, Verdict.CONTINUE}, "only one side reports the conflict"
    assert Verdict.CONFLICT not in {rule.verdict for rule in starts}
    for rule, (own, other) in zip(rules, views, strict=True):
        if rule.verdict in STOPS and rule.name not in ("lost-directory", "listed-before-election"):
            assert Fact.OWN_WRITE not in facts_about(own, other), "it stops with the only copy of a write"
    if all(one.has_quorum for one in pair) and rules[0].name not in ("same-side", "neighbors"):
        assert set(verdicts) != {Verdict.CONTINUE}, "two rivals serve silently"
    return {*rules, *starts}
