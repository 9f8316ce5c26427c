"""The simulation of a lone member that counts stopped time passes, and finds planted bugs."""

import pytest

from tests.simulation.stopped_member import run_seed
from trioetcd.node.leases.stopped_time import StoppedTime
from trioetcd.util.error_groups import leaves


async def _do_nothing(*_):
    """Replaces a method."""


def test_leases_expire_neither_early_nor_late():
    reached = run_seed(1)
    assert reached["lease that outlived a run"]
    assert reached["lease that expired between runs"]


@pytest.mark.parametrize(
    ("method", "bug", "symptom"),
    [
        pytest.param("record_renewals", _do_nothing, "early", id="unrecorded renewals"),
        pytest.param("_delete", _do_nothing, "early", id="outdated file"),
        pytest.param("_now", lambda self: self._environment.wall_seconds(), "early", id="clock that went back"),
        pytest.param("_inherit", _do_nothing, "overdue", id="uncounted time"),
    ],
)
def test_a_planted_bug_is_found(monkeypatch, method, bug, symptom):
    monkeypatch.setattr(StoppedTime, method, bug)
    with pytest.raises(ExceptionGroup) as raised:
        list(map(run_seed, range(30)))
    assert any(isinstance(one, AssertionError) and symptom in str(one) for one in leaves(raised.value))
