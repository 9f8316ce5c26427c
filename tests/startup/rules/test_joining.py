"""A joining member validates its configuration against the cluster that it finds."""

from typing import Any

import pytest

from trioetcd.config import InitialMember, MemberConfig, StartRefused, parse_url
from trioetcd.startup.rules.joining import (
    Joining,
    has_same_addresses,
    hosts_to_resolve,
    match_cluster,
    peer_urls_to_query,
)
from trioetcd.storage.members import Member

OLD = Member(7, "old", ("http://127.0.0.1:1",), ("http://127.0.0.1:2",))
NEW = Member(8, "", ("http://b:1", "http://b:2"), (), True)


def make_config(**initial: str) -> MemberConfig:
    members = tuple(InitialMember(name, tuple(map(parse_url, urls.split()))) for name, urls in initial.items())
    settings: dict[str, Any] = {
        "name": "new",
        "initial_cluster": members,
        "initial_advertise_peer_urls": dict(members)["new"],
        "initial_cluster_state": "existing",
    }
    return MemberConfig(**settings)


def match(config: MemberConfig, *members: Member) -> Joining:
    return match_cluster(config, cluster_id=9, members=members)


def test_a_joining_member_finds_its_member_and_cluster_id_by_its_peer_urls_in_any_order() -> None:
    config = make_config(other="http://localhost:1", new="http://b:2 http://b:1")
    assert peer_urls_to_query(config) == ["http://localhost:1"]
    assert match(config, OLD, NEW) == Joining(cluster_id=9, own=NEW, members=(OLD, NEW))


def test_peer_urls_match_when_their_hosts_resolve_to_a_common_address() -> None:
    config = make_config(old="http://a:1", new="http://b:1 http://b:2")
    assert hosts_to_resolve(config, [OLD, NEW]) == {"a", "b", "127.0.0.1"}
    with pytest.raises(StartRefused, match="no match found"):
        match(config, OLD, NEW)
    addresses = {"a": {"::1", "127.0.0.1"}}
    assert match_cluster(config, cluster_id=9, members=(OLD, NEW), addresses=addresses).own == NEW


def test_a_running_cluster_is_matched_to_the_configured_cluster_by_peer_urls() -> None:
    third = OLD._replace(id=99, peer_urls=("http://c:1",))
    configured = (OLD, NEW, third)
    assert has_same_addresses(NEW, configured, (OLD, NEW._replace(id=1)))
    assert has_same_addresses(NEW, configured, (OLD, third))  # this member was removed
    assert not has_same_addresses(NEW, configured, (OLD,))


@pytest.mark.parametrize(
    ("members", "reason"),
    [
        ((OLD,), "member count is unequal"),
        ((), "member count is unequal"),
        ((OLD, NEW, NEW._replace(id=9)), "member count is unequal"),
        ((OLD._replace(peer_urls=("http://c:1",)), NEW), r"no match found for existing member 7 old http://c:1"),
        ((OLD._replace(peer_urls=()), NEW), "no match found"),
        ((OLD._replace(peer_urls=("bad",)), NEW), "no match found"),
        ((OLD._replace(peer_urls=("https://c:1",)), NEW), "no match found"),
        ((OLD, NEW._replace(peer_urls=("http://b:1",))), r"8 \(not started\) http://b:1"),
        ((OLD, OLD), "none of them is this member"),
    ],
)
def test_joining_fails_if_the_member_list_does_not_match_the_configuration(
    members: tuple[Member, ...], reason: str
) -> None:
    with pytest.raises(StartRefused, match=reason):
        match(make_config(old="http://127.0.0.1:1", new="http://b:1 http://b:2"), *members)
