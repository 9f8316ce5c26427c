"""`--initial-cluster` and `--initial-advertise-peer-urls` must agree on the first start."""

from dataclasses import replace

import pytest
import trio
from trio.testing import MockClock

from tests.node.faults import power_off_at
from trioetcd.config import ConfigError, InitialMember, MemberConfig, StartRefused, parse_initial_cluster, parse_urls
from trioetcd.log import null_logger
from trioetcd.startup.rules.initial_cluster import check_initial_cluster
from trioetcd.storage.members import compute_member_id
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.member import MemoryMember

NAMES = {"m1.example": {"10.0.0.1", "fe80::1"}, "m2.example": {"10.0.0.2"}, "10.0.0.1": {"10.0.0.1"}}


class Names:
    """Resolves `NAMES`, starting at a given time."""

    def __init__(self, known_from: float = 0) -> None:
        self.known_from = known_from
        self.asked = 0

    async def __call__(self, host: str) -> frozenset[str]:
        self.asked += 1
        await trio.lowlevel.checkpoint()
        if host not in NAMES or trio.current_time() < self.known_from:
            raise OSError(f"no address for {host}")
        return frozenset(NAMES[host])


async def check(cluster: str, own: str, *, resolve: Names | None = None) -> Names:
    config = MemberConfig(
        name="m1", initial_cluster=parse_initial_cluster(cluster), initial_advertise_peer_urls=parse_urls(own)
    )
    names = resolve or Names(trio.current_time())
    await check_initial_cluster(config, resolve=names, log=null_logger())
    return names


@pytest.mark.parametrize(
    ("cluster", "own"),
    [
        ("m1=http://localhost:1", "http://127.0.0.1:1"),
        ("m1=http://127.0.0.1:1", "http://localhost:1/"),
        ("m1=http://[::1]:1", "http://[0:0:0:0:0:0:0:1]:1"),
        ("m1=http://unknown.EXAMPLE:1", "http://Unknown.example:1"),
        ("m1=http://h:1,m1=http://h:2", "http://h:2,http://h:1"),
        ("m1=http://h:1,m1=http://h:1", "http://h:1"),
    ],
)
async def test_equivalent_urls_match_without_name_resolution(cluster: str, own: str) -> None:
    assert (await check(cluster, own)).asked == 0


async def test_a_peer_url_with_a_hostname_matches_the_url_with_its_ip_address() -> None:
    assert (await check("m1=http://m1.example:1", "http://10.0.0.1:1")).asked
    await check("m1=http://10.0.0.1:1", "http://m1.example:1")


async def test_dns_resolution_of_a_peer_url_is_retried_until_it_succeeds(autojump_clock: MockClock) -> None:
    """The name of a newly started container takes a moment to resolve."""
    began = trio.current_time()
    await check("m1=http://m1.example:1", "http://10.0.0.1:1", resolve=Names(began + 20))
    assert 20 <= trio.current_time() - began < 22


@pytest.mark.parametrize(
    ("cluster", "own", "says"),
    [
        ("a=http://h:1", "http://h:1", "couldn't find local name 'm1'"),
        ("m1=http://h:1,b=http://h:1/", "http://h:1", "gives http://h:1 to both m1 and b"),
        (
            "m1=http://m2.example:1",
            "http://m1.example:1",
            "has m1=http://m2.example:1 but --initial-advertise-peer-urls=http://m1.example:1; make them the same$",
        ),
        ("m1=http://m1.example:1", "http://m1.example:2", "make them the same"),
        ("m1=http://m1.example:1,m1=http://m2.example:1", "http://10.0.0.1:1", "make them the same"),
        ("m1=http://gone:1", "http://m1.example:1", r"make them the same \(gone cannot be resolved\)"),
    ],
)
async def test_an_initial_cluster_that_does_not_match_the_member_name_or_peer_urls_is_rejected(
    autojump_clock: MockClock, cluster: str, own: str, says: str
) -> None:
    with pytest.raises(ConfigError, match=says):
        await check(cluster, own)


async def test_the_initial_cluster_flags_are_ignored_after_the_first_start(autojump_clock: MockClock) -> None:
    """Unit files keep their original flags while the membership changes."""
    async with MemoryCluster(3, snapshot_count=5) as cluster:
        await cluster.client.put("key", "value")
        member = cluster.members[1]
        for outdated in (
            (InitialMember("else", parse_urls("http://else:1")),),
            (*member.config.initial_cluster, InitialMember("m9", parse_urls("http://10.0.9.9:2380"))),
        ):
            await member.kill()
            member.config = replace(
                member.config,
                initial_cluster=outdated,
                initial_cluster_state="existing" if member.config.initial_cluster_state == "new" else "new",
                initial_advertise_peer_urls=parse_urls("http://moved:2380"),
            )
            await member.start()
            await cluster.wait_converged()
            assert all(member.parts.membership.knows(one.id) for one in cluster.members if one is not member)
            assert not member.parts.membership.knows(compute_member_id(["http://10.0.9.9:2380"], "etcd-cluster"))


async def test_a_changed_cluster_token_is_rejected_after_an_interrupted_first_start(autojump_clock: MockClock) -> None:
    """Cut the power at each disk operation. Until the WAL has its first entry, the cluster has no members."""
    refusals: list[str] = []
    for operations in range(1, 40):
        async with MemoryCluster(1, start=False) as cluster:
            (member,) = cluster.members
            await crash_at(member, operations)
            first = member.config
            member.config = replace(first, initial_cluster_token="another")
            try:
                await member.start()
            except StartRefused as refusal:
                refusals.append(str(refusal))
                member.config = first
                await member.start()
            await member.client.put("key", "value")
    assert refusals
    assert all("the first start of this member was interrupted" in refusal for refusal in refusals)


async def crash_at(member: MemoryMember, operations: int) -> None:
    power_off_at(member, operations)
    await member.start()
    if member.is_running:
        await member.kill()
    await member.wait_ended()
    member.before_operation = None
