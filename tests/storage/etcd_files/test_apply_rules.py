"""Which requests in etcd's WAL are replayed, skipped, or reported as undecidable."""

import pytest

from trioetcd.api import messages as m
from trioetcd.storage.auth.access import NOBODY, AuthInfo
from trioetcd.storage.engine import MemoryEngine
from trioetcd.storage.etcd_files.apply_rules import UnknownOutcome, was_permitted
from trioetcd.storage.machine import Committed, StateMachine
from trioetcd.storage.requests import Proposal, RaftRequest

NOSPACE = m.AlarmRequest(action=int(m.AlarmAction.ACTIVATE), memberID=1, alarm=int(m.AlarmType.NOSPACE))
ROOT, WRITER, OUTDATED_ROOT = AuthInfo("root", 99), AuthInfo("writer", 99), AuthInfo("root", 1)


def state(*more: object) -> StateMachine:
    """Auth is on, `writer` may write but not read `own`, lease 1 holds another key, and lease 2 is empty."""
    ops = (
        m.LeaseGrantRequest(ID=1, TTL=60),
        m.LeaseGrantRequest(ID=2, TTL=60),
        m.PutRequest(key=b"other", lease=1),
        m.AuthRoleAddRequest(name="writer"),
        m.AuthRoleGrantPermissionRequest(name="writer", perm=m.Permission(int(m.PermissionType.WRITE), b"own")),
        *(m.AuthUserAddRequest(name=name) for name in ("root", "writer")),
        *(m.AuthUserGrantRoleRequest(user=name, role=name) for name in ("root", "writer")),
        *more,
        m.AuthEnableRequest(),
    )
    machine = StateMachine.open(engine=MemoryEngine())
    machine.apply([Committed(1, 1, Proposal(1, tuple(map(RaftRequest, ops))))])
    return machine


def txn(**put: object) -> m.TxnRequest:
    return m.TxnRequest(success=[m.RequestOp(request_put=m.PutRequest(**put))])


@pytest.mark.parametrize(
    ("caller", "op", "permitted"),
    [
        (NOBODY, m.CompactionRequest(revision=2), True),
        (NOBODY, NOSPACE, True),
        (NOBODY, m.LeaseRevokeRequest(ID=2), True),
        (WRITER, txn(key=b"own"), True),
        (WRITER, txn(key=b"other"), False),
        (WRITER, m.LeaseRevokeRequest(ID=1), False),
        (WRITER, m.AuthDisableRequest(), False),
        (OUTDATED_ROOT, m.PutRequest(key=b"own"), False),
    ],
)
def test_wal_replay_uses_the_permission_decision_on_which_all_etcd_releases_agree(
    caller: AuthInfo, op: object, permitted: bool
) -> None:
    assert was_permitted(state(), caller, op) is permitted


@pytest.mark.parametrize(
    ("caller", "op", "alarms"),
    [
        (WRITER, txn(key=b"own", prev_kv=True), ()),
        (WRITER, txn(key=b"own", lease=1), ()),
        (OUTDATED_ROOT, m.LeaseRevokeRequest(ID=1), ()),
        (ROOT, m.AuthRoleGrantPermissionRequest(name="writer", perm=m.Permission(0, b"b", b"a")), ()),
        (ROOT, m.TxnRequest(success=[m.RequestOp(request_txn=txn(key=b"own"))]), (NOSPACE,)),
        (NOBODY, m.DeleteRangeRequest(key=b"other"), (NOSPACE,)),
    ],
)
def test_wal_replay_raises_an_error_if_etcd_releases_disagree_on_whether_a_request_is_permitted(
    caller: AuthInfo, op: object, alarms: tuple[object, ...]
) -> None:
    with pytest.raises(UnknownOutcome):
        was_permitted(state(*alarms), caller, op)
