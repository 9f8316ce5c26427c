"""The combinations in which clients may miss a write or see two clusters, as IDENTITY.md lists them."""

from tests.starts.cases import FORCED, LONE, RESTORED, Past, State, cases_of
from tests.starts.promise import VIOLATIONS, Verdict, verdicts_in

_STALE = {State.LAGGING, State.ROLLED_BACK, State.STALE_FORCED}


def _count(case, states):
    return sum(one in states for one in case.states)


def _starts_empty(case):
    has_grown = case.suite.past in (Past.GROWN, Past.JOINED, Past.CAPITALS)
    is_founder_empty = has_grown and case.states[case.suite.founder] is State.EMPTY
    return _count(case, {State.EMPTY}) > 1 or is_founder_empty


UNDETECTABLE = {
    "A majority of the founders starts with empty directories": _starts_empty,
    "A majority is rolled back, or lags behind members that are lost": lambda case: _count(case, _STALE) > 1,
    "A forced member and its former members run apart": lambda case: _count(case, FORCED) > 0,
    "A listed member becomes a cluster of its own": lambda case: any(map(case.is_lone, range(3))),
}
"""Each row of the table in IDENTITY.md, and the cases that it covers."""


def _may_form_late_majority(case):
    """Return whether DESIGN.md lists the case under "Refusals that do not last"."""
    is_force_beside_lone = _count(case, LONE) > 0 and _count(case, FORCED) > 0
    return _count(case, {State.EMPTY, *RESTORED.keys() - LONE}) > 1 or is_force_beside_lone


def is_listed(case, verdicts):
    """Return whether IDENTITY.md or DESIGN.md allows an outcome."""
    if Verdict.LATE_MAJORITY in verdicts:
        if not _may_form_late_majority(case):
            return False
        verdicts = verdicts - {Verdict.LATE_MAJORITY}
    is_harmless = verdicts <= {Verdict.EXPLICIT, Verdict.PROTECTED}
    return not verdicts & VIOLATIONS and (is_harmless or any(covers(case) for covers in UNDETECTABLE.values()))


def cases_to_compare(suite, cells):
    """Return the cases in which the previous release could do better. A mixed suite would only repeat `busy` there."""
    cases = cases_of(suite) if suite.earlier is None else ()
    return [case for case in cases if verdicts_in(cells[case]) - {Verdict.EXPLICIT}]


def is_better(theirs, ours):
    """Return whether `theirs` has fewer unwanted outcomes. A split that is reported is no worse than a silent one."""
    return theirs < (ours - {Verdict.CONFLICT, Verdict.REPORTED} if Verdict.SPLIT in theirs else ours)


def is_worse(cell, than):
    """Return whether a cell has another unwanted outcome, or fewer members that serve at some step."""
    serving, before = ([sum(map(step.count, "+*#")) for step in one.split(",")] for one in (cell, than))
    has_fewer = any(ours < theirs for ours, theirs in zip(serving, before, strict=False))
    return has_fewer or not verdicts_in(cell) <= verdicts_in(than)


def is_shared_race(ours, ordered):
    """Return whether the start order explains `ours`. `ordered` has their verdicts and ours for each fixed order.

    The previous release must have the same outcome in some order, and may not do better in any.
    """
    return any(theirs == ours for theirs, _ in ordered) and not any(is_better(*pair) for pair in ordered)
