"""Judges what clients saw (`clients.py`) by the promise in IDENTITY.md. It knows nothing of how members decide."""

from __future__ import annotations

from enum import Enum
from itertools import permutations

from tests.starts.cases import FORCED, RESTORED, State
from tests.starts.disks import keys_in


class Verdict(Enum):
    EXPLICIT = "e"
    PROTECTED = "p"
    UNDETECTED = "u"
    WRONG_DIRECTORY = "w"
    CONFLICT = "c"
    SPLIT = "S"
    LOSS = "L"
    DISCARD = "D"
    OUTAGE = "O"


VIOLATIONS = frozenset({Verdict.SPLIT, Verdict.LOSS, Verdict.DISCARD, Verdict.OUTAGE})

LEGEND = """\
A cell shows each member once all have started:   + serves   * serves another history   . waits   x has stopped
If some have stopped, two more groups follow. In the second, the other members are down (-), and a supervisor has
restarted the stopped ones. In the third, all have been started once more. The letters cover the whole case:

  e  a restore or a force dropped writes, as it was told to
  p  a majority does not serve, because another member has a write that it lacks
  u  a write was missing while no member that had it could be reached
  w  a write that empty members accepted is missing; they have stopped, and keep it
  c  two sides accepted writes while they were apart, and the conflict is reported

These are violations:

  S  two histories served, although they could reach each other      D  a member discarded data
  L  a write was missing, although a reachable member had it         O  a majority with one history did not serve
"""

_ORIGINAL = frozenset({State.INTACT, State.LAGGING, State.ROLLED_BACK})


def cell_of(case, sights):
    verdicts = judge(case, sights)
    steps = [_signs(one, case.suite.size) for one in sights if one.step in ("started", "supervised", "restarted")]
    return ",".join(steps) + "".join(one.value for one in Verdict if one in verdicts)


def _signs(sight, size):
    signs = {
        place: "-" if place not in sight.reachable else "." if place in sight.running else "x" for place in range(size)
    }
    signs |= {place: sign for side, sign in zip(sight.sides, "+*#", strict=False) for place in side}
    return "".join(signs.values())


def verdicts_in(cell):
    return frozenset(map(Verdict, cell.lstrip("+*#.x-,")))


def judge(case, sights):
    verdicts, held = set(), {place: keys_in(state) for place, state in enumerate(case.all_states)}
    for sight in sights:
        verdicts.update(_splits(case, sight), _losses(case, sight), _outages(case, sight))
        if any(held[place] - keys for place, keys in sight.kept.items()):
            verdicts.add(Verdict.DISCARD)
        held |= sight.serving
    return verdicts


def _can_reach(sight, one, other):
    return not sight.is_partitioned or (one == 2) == (other == 2)


def _may_conflict(case, sight, side, other):
    """Return whether a side is on its own directories, and had accepted a write that member `other` lacks."""
    has_records = not {State.EMPTY, *RESTORED}.issuperset(case.all_states)  # a restore clears them
    is_new = has_records and any(case.all_states[place] is State.EMPTY for place in side)
    is_recorded = _is_explicit(case, side) or not is_new
    return is_recorded and bool(sight.serving[side[0]] - sight.fresh - sight.holding[other])


def _is_explicit(case, side):
    states = [case.all_states[place] for place in side]
    return not RESTORED.isdisjoint(states) or (len(states) == 1 and states[0] in FORCED)


def _splits(case, sight):
    for side, other in permutations(sight.sides, 2):
        if _can_reach(sight, side[0], other[0]):
            is_allowed = _may_conflict(case, sight, side, other[0]) and sight.reporting.intersection(side)
            yield Verdict.CONFLICT if is_allowed else Verdict.SPLIT


def _losses(case, sight):
    # A member that exits because of its own flags cannot present its evidence. One that the others stopped could have.
    silent = {one for one, state in enumerate(case.all_states) if state in {*FORCED, State.COPY}} - sight.running
    # Nor can the former members of a forced one that is down: they exit because of their marks, before they listen.
    forced = {one for one, state in enumerate(case.states) if state in FORCED}
    if sight.step == "supervised" and forced - sight.reachable:
        silent |= sight.reachable - sight.running
    # A restored member has left the history, so its data proves as little as the snapshot file.
    witnesses = sight.reachable - silent - {one for one, state in enumerate(case.all_states) if state in RESTORED}
    for side in sight.sides:
        for key in sight.acknowledged.keys() - sight.serving[side[0]]:
            holders = [one for one in witnesses if key in sight.holding[one] and _can_reach(sight, side[0], one)]
            if _is_explicit(case, side):
                yield Verdict.EXPLICIT
            elif holders and all(case.all_states[one] is State.EMPTY and one not in sight.running for one in holders):
                yield Verdict.WRONG_DIRECTORY
            elif not holders:
                yield Verdict.UNDETECTED
            elif all(_may_conflict(case, sight, side, one) for one in holders) and sight.reporting.intersection(side):
                yield Verdict.CONFLICT
            else:
                yield Verdict.LOSS


def _outages(case, sight):
    if sight.serving or sight.step not in ("started", "restarted"):
        return
    if not FORCED.isdisjoint(case.all_states):
        yield Verdict.OUTAGE
    for family in (_ORIGINAL, *({one} for one in RESTORED)):
        members = [place for place, state in enumerate(case.all_states) if state in family]
        if len(members) > (case.suite.size // 2 if family is _ORIGINAL else 1):
            known = frozenset().union(*(sight.holding[place] for place in members))
            lacks_a_write = any(keys - known for keys in sight.holding.values()) or any(
                sight.holding[place] < known for place in members if place not in sight.running
            )
            yield Verdict.PROTECTED if family is _ORIGINAL and lacks_a_write else Verdict.OUTAGE
