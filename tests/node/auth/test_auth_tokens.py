"""Simple tokens are random, and expire when unused."""

import re
from random import Random

import pytest

from trioetcd.api.errors import ApiError, ErrorKind
from trioetcd.node.auth.simple import KeptTokens
from trioetcd.node.auth.tokens import NoTokens
from trioetcd.storage.auth.access import AuthInfo


class Clock:
    now = 1000.0

    def __call__(self) -> float:
        return self.now


@pytest.fixture
def clock() -> Clock:
    return Clock()


def kept(clock: Clock, ttl_seconds: float = 10) -> KeptTokens:
    return KeptTokens(secrets=Random(1), clock=clock, ttl_seconds=ttl_seconds)


def test_tokens_are_sixteen_random_letters(clock: Clock) -> None:
    tokens = kept(clock)
    chosen = [tokens.choose() for _ in range(50)]
    assert len(set(chosen)) == 50
    assert all(re.fullmatch("[a-zA-Z]{16}", one) for one in chosen)


def test_a_token_resolves_to_its_user_and_the_current_auth_revision(clock: Clock) -> None:
    tokens = kept(clock)
    tokens.keep("alice", "a.1")
    assert tokens.issue("a.1", "alice", 5) == "a.1"
    assert tokens.find("a.1", 7) == AuthInfo("alice", 7)
    assert tokens.find("a.2", 7) is None


def test_using_a_token_resets_its_ttl(clock: Clock) -> None:
    tokens = kept(clock, 10)
    tokens.keep("alice", "used.1")
    tokens.keep("alice", "idle.2")
    for _ in range(5):
        clock.now += 9
        assert tokens.find("used.1", 1) is not None
    assert tokens.find("idle.2", 1) is None
    clock.now += 10
    assert tokens.find("used.1", 1) is None, "a token must expire exactly at the end of its TTL"


def test_expired_tokens_are_freed(clock: Clock) -> None:
    tokens = kept(clock, 10)
    for number in range(100):
        tokens.keep("alice", f"a.{number}")
        clock.now += 1
    assert len(tokens._kept) <= 10  # memory use is not visible through the public API


def test_a_zero_ttl_selects_the_etcd_default_ttl(clock: Clock) -> None:
    tokens = kept(clock, 0)
    tokens.keep("alice", "a.1")
    clock.now += 299
    assert tokens.find("a.1", 1) is not None


def test_tokens_can_be_revoked_per_user_or_for_all_users(clock: Clock) -> None:
    tokens = kept(clock)
    for user in ("alice", "bob"):
        for number in range(3):
            tokens.keep(user, f"{user}.{number}")
    tokens.drop_user("alice")
    assert [tokens.find(f"alice.{number}", 1) for number in range(3)] == [None] * 3
    assert tokens.find("bob.1", 1) == AuthInfo("bob", 1)
    tokens.drop_all()
    assert tokens.find("bob.1", 1) is None


@pytest.mark.parametrize(
    ("token", "index"),
    [("abc.17", 17), ("abc.0", 0), ("abc", 0), ("", 0), (".17", 0), ("a.b", 0), ("a.1.2", 0), ("a.-1", 0), ("a.+1", 0)],
)
def test_the_raft_index_is_parsed_from_the_token_suffix_and_defaults_to_zero(
    clock: Clock, token: str, index: int
) -> None:
    assert kept(clock).awaited_index(token) == index


def test_login_fails_with_tokens_disabled() -> None:
    tokens = NoTokens()
    assert tokens.find("a.1", 1) is None
    with pytest.raises(ApiError) as refused:
        tokens.issue("", "root", 1)
    assert refused.value == ApiError.of(ErrorKind.AUTH_FAILED)


def test_tokens_from_log_entries_replayed_at_startup_are_invalid(clock: Clock) -> None:
    is_replaying = True
    tokens = KeptTokens(secrets=Random(1), clock=clock, ttl_seconds=10, is_replaying=lambda: is_replaying)
    tokens.keep("alice", "old.20")
    is_replaying = False
    tokens.keep("alice", "new.21")
    assert tokens.find("old.20", 1) is None
    assert tokens.find("new.21", 1) is not None
