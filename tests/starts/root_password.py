"""Repeats the cases that have wiped members in a cluster whose members all have an initial root password."""

from contextlib import contextmanager
from functools import partial
from unittest.mock import patch

from tests.node.auth.founders import PASSWORD, with_password
from tests.starts.cases import State, cases_of
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.member import open_client


def wiped_cases(suite, letters=None):
    """Return the cases with an empty directory and, if given, only those states. An earlier release lacks the flag."""
    cases = cases_of(suite) if suite.earlier is None else ()
    wiped = (case for case in cases if State.EMPTY in case.states)
    return [case for case in wiped if letters is None or all(one.value in letters for one in case.states)]


def protected(case):
    return case._replace(suite=case.suite._replace(has_root_password=True))


@contextmanager
def root_passwords(is_wanted):
    """Give the flag to the members of every simulated cluster, and let its clients log in."""
    if not is_wanted:
        yield
        return
    config, as_root = MemoryCluster._config, partial(open_client, credentials=("root", PASSWORD))
    with (
        patch.object(MemoryCluster, "_config", lambda *args, **more: config(*args, **more, **with_password())),
        patch("trioetcd.testing.cluster.open_client", as_root),
        patch("trioetcd.testing.member.open_client", as_root),
    ):
        yield
