"""The table of a standby's states, its diagram in the manual, and the states that earlier releases stored."""

import re
from itertools import product

import pytest

from trioetcd.api.standby import Phase, StandbyResponse
from trioetcd.storage.standby import states
from trioetcd.storage.standby.notes import Notes, state_of
from trioetcd.storage.standby.states import TRANSITIONS, Event, InvalidTransition, State


def test_the_diagram_in_the_docstring_is_the_table() -> None:
    text = states.__doc__
    (intact,) = re.findall(r"^ *INTACT = (.*)$", text, re.MULTILINE)
    drawn = [
        (Phase[before.upper()], Event[event.upper()], Phase[after.upper()])
        for phases, events, after in re.findall(r"^ *(.+?) ── (.+?) ─+▶ (\w+)$", text, re.MULTILINE)
        for before, event in product(phases.replace("INTACT", intact).split(", "), events.split(", "))
    ]
    table = [(before, event, after) for before in Phase for event, after in TRANSITIONS[before].items()]
    assert sorted(drawn, key=repr) == sorted(table, key=repr)


def test_a_diverged_standby_installs_no_snapshot_and_an_overtaken_one_is_not_forced() -> None:
    with pytest.raises(InvalidTransition):
        State(Phase.DIVERGED).after(Event.INSTALL)
    overtaken = State(Phase.FOLLOWING, is_overtaken=True)
    for ending in (Event.FINISH, Event.ABANDON):
        assert not overtaken.after(Event.INSTALL).after(ending).allows(Event.FORCE)


@pytest.mark.parametrize("detail", ["", "replication is blocked: no", "the source was fenced for another standby."])
def test_the_wording_of_a_failure_does_not_affect_the_state(detail: str) -> None:
    state = State(Phase.DIVERGED, detail)
    assert state_of(StandbyResponse(active=True, error=state.message, state=state.as_message())) == state


def test_notes_expire_when_an_earlier_release_has_changed_the_status() -> None:
    notes = Notes(State(Phase.FOLLOWING), b"history")
    record = notes.record(StandbyResponse(session=1))
    assert Notes.load(record, StandbyResponse(session=1)) == notes
    assert Notes.load(record, StandbyResponse(session=2)).history == b""
    assert Notes.load(record, StandbyResponse(session=1, error="the hashes differ")).state.phase is Phase.DIVERGED
