"""Every host must choose the same members for `trioetcd restore`, whatever its flags and its former data."""

import pytest

from trioetcd.config import InitialMember, MemberConfig, StartRefused, parse_url
from trioetcd.startup.restore.former_data import FormerData
from trioetcd.startup.restore.restored_members import choose_identity
from trioetcd.startup.rules.initial_cluster import initial_members
from trioetcd.storage.members import Member, compute_member_id


def listing(hosts):
    return tuple(InitialMember(host, (parse_url(f"http://{host}:2380"),)) for host in hosts)


def flags(host, hosts="", **settings):
    (own,) = listing(host)
    client_urls = (parse_url(f"http://{host}:2379"),)
    return MemberConfig(
        name=host,
        initial_cluster=listing(hosts),
        initial_advertise_peer_urls=own.peer_urls,
        advertise_client_urls=client_urls,
        **settings,
    )


def members(hosts, token="etcd-cluster"):
    urls = {host: (f"http://{host}:2380",) for host in hosts}
    return tuple(
        Member(compute_member_id(one, token), host, one, (f"http://{host}:2379",)) for host, one in urls.items()
    )


def choose(config, *, given="", former=(), saved=()):
    return choose_identity(config, listing(given), FormerData(former), saved)


@pytest.mark.parametrize(
    ("flagged", "former", "saved", "expected"),
    [
        pytest.param("abc", "abc", "abc", "abc", id="unchanged"),
        pytest.param("abc", "abd", "abc", "abd", id="replaced since the snapshot"),
        pytest.param("abc", "", "abd", "abd", id="outdated flags and a lost disk"),
        pytest.param("abc", "abcde", "abc", "abcde", id="grown"),
        pytest.param("abcde", "abc", "abcde", "abc", id="shrunk"),
        pytest.param("", "", "abc", "abc", id="joined, with a lost disk"),
        pytest.param("", "a", "abc", "abc", id="joined, and restored alone by mistake"),
        pytest.param("abc", "a", "xyz", "abc", id="restored alone from another cluster"),
        pytest.param("abc", "a", "a", "abc", id="growing from one"),
        pytest.param("axy", "", "abc", "axy", id="a new cluster on one old host"),
        pytest.param("abc", "xyz", "xyz", "abc", id="moved"),
        pytest.param("", "", "xyz", "a", id="a trial elsewhere"),
    ],
)
def test_the_members_come_from_the_best_evidence(flagged, former, saved, expected):
    identity = choose(flags("a", flagged), former=members(former), saved=members(saved))
    assert identity.members == initial_members(flags("a", expected))
    assert identity.member_id == members("a")[0].id


def test_a_list_on_the_command_line_decides():
    identity = choose(flags("a", "abc"), given="ax", former=members("abc"), saved=members("abc"))
    assert identity.members == initial_members(flags("a", "ax"))


def test_founders_keep_their_ids_and_agree_with_members_that_lack_their_token():
    founder, founders = flags("a", "abc", initial_cluster_token="own"), members("abc", "own")
    assert choose(founder, former=founders).members == initial_members(founder)
    grown = (*founders, *members("d", "added"))
    assert choose(founder, former=grown)[1:] == choose(flags("d"), saved=grown)[1:]


def test_learners_stay_learners_and_members_that_never_started_are_left_out():
    a, b, c, d = members("abcd")
    former = (a._replace(name="same"), b._replace(name="same"), c._replace(is_learner=True), d._replace(name=""))
    found = {one.peer_urls: one.is_learner for one in choose(flags("a"), former=former).members}
    assert found == {a.peer_urls: False, b.peer_urls: False, c.peer_urls: True}


@pytest.mark.parametrize("count", [1, 3])
def test_a_member_whose_flags_lack_its_peer_url_keeps_it(count):
    former = members("abc"[:count])
    identity = choose_identity(MemberConfig(name="a"), (), FormerData(former, former[0]), ())
    assert (identity.member_id, len(identity.members)) == (former[0].id, count)


@pytest.mark.parametrize(
    ("config", "saved"),
    [
        pytest.param(flags("a", initial_cluster_state="existing"), (), id="join"),
        pytest.param(flags("a"), [one._replace(peer_urls=()) for one in members("abc")], id="a snapshot of 2.0.0"),
    ],
)
def test_a_member_of_a_larger_cluster_is_not_restored_alone(config, saved):
    with pytest.raises(StartRefused, match="with an --initial-cluster that lists them all"):
        choose(config, saved=saved)
    assert len(choose(config, given="abc", saved=saved).members) == 3
