"""The auth store in the state machine: restarts, snapshots, tokens, and token invalidation."""

from itertools import islice

from tests.storage.auth.asking import (
    HASHED,
    READ,
    READWRITE,
    copy_of,
    delete,
    do,
    enable,
    get,
    grant,
    new_machine,
    now,
    put,
    refused,
)
from trioetcd.api import messages as m
from trioetcd.scheduling.slicing import SliceSize
from trioetcd.storage.auth.store import AuthStore
from trioetcd.storage.engine.memory import MemoryEngine
from trioetcd.storage.internal_ops import TokenGranted
from trioetcd.storage.machine import Committed, StateMachine
from trioetcd.storage.requests import Proposal, RaftRequest

OTHER_HASH = "JDJhJDA1JA=="


class Heard:
    """A token store that records its calls."""

    def __init__(self, auth: AuthStore) -> None:
        self.all: list[object] = []
        auth.set_token_store(self)

    def keep(self, username: str, token: str) -> None:
        self.all.append((username, token))

    def drop_user(self, username: str) -> None:
        self.all.append(username)

    def drop_all(self) -> None:
        self.all.append("disabled")

    def take(self) -> list[object]:
        heard, self.all[:] = list(self.all), []
        return heard


def change_password(name: str, hashed: str = OTHER_HASH) -> m.AuthUserChangePasswordRequest:
    return m.AuthUserChangePasswordRequest(name=name, hashedPassword=hashed)


def set_up() -> StateMachine:
    machine = new_machine()
    enable(machine, u=[(READ, b"a", b"c"), (READWRITE, b"x", b"\0")], gone=[], other=[])
    do(machine, m.AuthUserAddRequest(name="np", options=m.UserAddOptions(no_password=True)), "root")
    return machine


def test_auth_state_survives_a_restart() -> None:
    machine = set_up()
    again = StateMachine.open(engine=copy_of(machine))
    assert again.digest() == machine.digest()
    assert again.auth.enabled
    for one in (machine, again):
        assert one.auth.status() == m.AuthStatusResponse(enabled=True, authRevision=15)
        assert refused(do(one, put(b"y"), "u")) == ""
        assert refused(do(one, put(b"a"), "u")) == "PERMISSION_DENIED"
        assert refused(do(one, put(b"a"))) == "USER_EMPTY"
        assert refused(do(one, put(b"a"), "root")) == ""
        one.auth.check_op(now(one, "u"), get(b"a", b"c"))
        assert one.auth.password_hash("u") == b"$2a$04$"
    assert again.digest() == machine.digest()


def test_every_auth_change_alters_the_state_machine_digest() -> None:
    machine = new_machine()
    changes = [
        m.AuthUserAddRequest(name="root", hashedPassword=HASHED),
        m.AuthUserGrantRoleRequest(user="root", role="root"),
        m.AuthRoleAddRequest(name="r"),
        grant("r", READ, b"k"),
        grant("r", READWRITE, b"k"),
        change_password("root"),
        m.AuthEnableRequest(),
    ]
    digests = [machine.digest()]
    for change in changes:
        do(machine, change, "root" if machine.auth.enabled else "")
        digests.append(machine.digest())
        assert StateMachine.open(engine=copy_of(machine)).digest() == digests[-1]
    assert len(set(digests)) == len(digests)


def test_listeners_are_notified_of_token_invalidation() -> None:
    machine = set_up()
    heard = Heard(machine.auth)
    steps: list[tuple[object, list[object]]] = [
        (m.AuthEnableRequest(), []),
        (change_password("u"), ["u"]),
        (change_password("nobody"), []),
        (m.AuthRoleDeleteRequest(role="of-u"), []),
        (m.AuthUserRevokeRoleRequest(name="other", role="of-other"), []),
        (m.AuthUserDeleteRequest(name="gone"), ["gone"]),
        (m.AuthUserDeleteRequest(name="root"), []),
        (m.AuthDisableRequest(), ["disabled"]),
        (m.AuthDisableRequest(), []),
        (m.AuthEnableRequest(), []),
    ]
    for request, expected in steps:
        do(machine, request, "root")
        assert heard.take() == expected, request


def test_a_simple_token_has_the_raft_index_of_its_grant_as_a_suffix() -> None:
    machine = new_machine()
    asked = TokenGranted(name="u", simple_token="abc")
    assert refused(do(machine, asked)) == "AUTH_NOT_ENABLED"
    enable(machine, u=[])
    do(machine, m.AuthUserAddRequest(name="np", options=m.UserAddOptions(no_password=True)), "root")
    heard = Heard(machine.auth)
    granted = do(machine, asked)
    assert granted == m.AuthenticateResponse(m.ResponseHeader(revision=1), f"abc.{machine.applied.index}")
    assert heard.take() == [("u", granted.token)]
    assert do(machine, TokenGranted(name="u")).token == ""
    assert refused(do(machine, TokenGranted(name="np", simple_token="abc"))) == "AUTH_FAILED"
    assert refused(do(machine, TokenGranted(name="nobody", simple_token="abc"))) == "AUTH_FAILED"
    assert heard.take() == []


def test_snapshot_install_notifies_existing_listeners_to_revoke_the_tokens_of_changed_users() -> None:
    behind, ahead = set_up(), set_up()
    heard = Heard(behind.auth)
    do(ahead, change_password("u"), "root")
    do(ahead, m.AuthUserDeleteRequest(name="gone"), "root")
    do(ahead, m.AuthUserDeleteRequest(name="np"), "root")
    do(ahead, m.AuthUserAddRequest(name="np", hashedPassword=HASHED), "root")
    behind.reload(copy_of(ahead))
    assert sorted(map(str, heard.take())) == ["gone", "np", "u"]
    assert behind.digest() == ahead.digest()
    do(behind, change_password("other"), "root")
    assert heard.take() == ["other"]


def test_a_snapshot_that_disables_auth_drops_all_tokens() -> None:
    machine, enabled = new_machine(), set_up()
    heard = Heard(machine.auth)
    machine.reload(copy_of(enabled))
    assert heard.take() == []
    assert refused(do(machine, put(b"k"))) == "USER_EMPTY"
    do(enabled, m.AuthDisableRequest(), "root")
    machine.reload(copy_of(enabled))
    assert heard.take() == ["disabled"]
    assert refused(do(machine, put(b"k"))) == ""


def test_lease_permission_checks_ignore_keys_still_being_deleted_in_the_background() -> None:
    """Members finish a deletion at different times, but must reach the same decisions meanwhile."""
    for steps_before in (1, 3, 100):
        machine = StateMachine.open(engine=MemoryEngine(), slice_size=SliceSize(keys=2, deletions=2, tombstones=2))
        enable(machine, u=[(READWRITE, b"x", b"\0")])
        do(machine, m.LeaseGrantRequest(ID=7, TTL=60), "root")
        for key in (b"a1", b"a2", b"a3", b"a4", b"a5", b"x"):
            do(machine, put(key, lease=7), "root")
        assert refused(do(machine, put(b"y", lease=7), "u")) == "PERMISSION_DENIED"
        index = machine.applied.index + 1
        deletion = Proposal(index, (RaftRequest(delete(b"a", b"b"), "root", machine.auth.revision),))
        assert not [*machine.apply_in_slices(Committed(index, 1, deletion))], (
            "the range deletion must be applied in a single step, without yielding"
        )
        for work in islice(machine.write_behind(), steps_before):
            if work is not None:
                work()
        assert refused(do(machine, put(b"y", lease=7), "u")) == ""
        assert refused(do(machine, m.LeaseRevokeRequest(ID=7), "u")) == ""
        assert machine.store.index.live_count == 0
