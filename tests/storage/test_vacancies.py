"""The record of an interrupted replacement."""

import msgpack
import pytest

from trioetcd.raft.types import ConfChange, ConfChangeType, ConfState
from trioetcd.storage.engine.memory import MemoryEngine
from trioetcd.storage.machine import StateMachine
from trioetcd.storage.members import Member, encode_member_context
from trioetcd.storage.schema import META_MEMBERS_CHANGED
from trioetcd.storage.vacancies import Vacancy, is_replacement, replacement_id, replaces_voter

URLS = ("http://b:2380",)
SUCCESSOR = Member(replacement_id(7, becomes_voter=True), peer_urls=URLS, is_learner=True)


def change(machine, kind, node_id, member):
    entry = ConfChange(kind, node_id, encode_member_context(member))
    index, refusal = machine.applied.index + 1, machine.members.check(entry)
    machine.apply_conf_change(index=index, term=1, change=entry, conf_state=ConfState((1,)), refusal=refusal)
    machine.durable_barrier()


def after_removal(context):
    machine = StateMachine.open(engine=(engine := MemoryEngine()))
    change(machine, ConfChangeType.ADD_NODE, 1, Member(1, peer_urls=("http://a:2380",)))
    change(machine, ConfChangeType.ADD_NODE, 2, Member(2, peer_urls=URLS))
    change(machine, ConfChangeType.REMOVE_NODE, 2, context)
    return machine, engine


def test_only_a_removal_that_names_a_successor_leaves_a_vacancy_and_the_hash_ignores_it():
    (replaced, _), (removed, _) = after_removal(SUCCESSOR), after_removal(Member(2, peer_urls=URLS))
    assert replaced.members.vacancies.at(URLS) == Vacancy(2, SUCCESSOR.id, URLS)
    assert removed.members.vacancies.at(URLS) is None
    assert replaced.digest() == removed.digest()


@pytest.mark.parametrize(
    ("event", "stays"),
    [
        ("another member is added", True),
        ("the removal is repeated", True),
        ("the operator removes the former member", False),
        ("another member moves to the URL", False),
        ("an earlier release applies a change", False),
        ("a restore", False),
    ],
)
def test_a_vacancy_after_a_restart(event, stays):
    machine, engine = after_removal(SUCCESSOR)
    if event == "another member is added":
        change(machine, ConfChangeType.ADD_NODE, 3, Member(3, peer_urls=("http://c:2380",)))
    elif event == "the removal is repeated":
        change(machine, ConfChangeType.REMOVE_NODE, 2, SUCCESSOR)
    elif event == "the operator removes the former member":
        change(machine, ConfChangeType.REMOVE_NODE, 2, Member(2))
    elif event == "another member moves to the URL":
        change(machine, ConfChangeType.UPDATE_NODE, 1, Member(1, peer_urls=URLS))
    elif event == "an earlier release applies a change":
        engine.write([(META_MEMBERS_CHANGED, msgpack.packb(4))], sync=True)
    else:
        machine.regroup([Member(1)])
    assert (StateMachine.open(engine=engine).members.vacancies.at(URLS) is not None) == stays


def test_the_ids_of_replacements_are_stable_across_releases():
    voter, learner = replacement_id(7, becomes_voter=True), replacement_id(7, becomes_voter=False)
    assert (voter, learner) == (0x6A310C4600000007, 0x9FC5A7D900000007)
    assert [(is_replacement(one), replaces_voter(one)) for one in (voter, learner, 7)] == [
        (True, True),
        (True, False),
        (False, False),
    ]
