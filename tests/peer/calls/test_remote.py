"""Queries to other members before the first start, and their possible responses."""

import pytest
import trio

from trioetcd.peer.calls.members import BadMembers, decode_members, encode_members
from trioetcd.peer.calls.remote import fetch_cluster
from trioetcd.storage.members import Member

MEMBERS = (
    Member(7, "m7", ("http://m7:2380",), ("http://m7:2379",)),
    Member(2**64 - 1, "", ("http://m8:2380", "http://m8:2381"), (), True),
)


@pytest.mark.parametrize(
    "other",
    [
        *(b"{}", b'{"message":"no"}', b"[1]", b'[{"clientURLs":["x"]}]', b"", b"null"),
        pytest.param(b"[" * 200_000, id="deep"),
        *(b'[{"id":"7"}]', b'[{"id":true}]', b'[{"id":7,"name":1}]', b'[{"id":7,"peerURLs":"x"}]'),
        b'[{"id":7,"clientURLs":[1]}]',
        b"[]",  # a member that has not received the log yet
    ],
)
async def test_fetch_cluster_skips_a_peer_that_returns_no_member_list(
    autojump_clock, cluster, nursery, other: bytes
) -> None:
    for number, body in ((1, other), (2, encode_members(MEMBERS))):
        listener = cluster.network.host(f"m{number}").listen(cluster.url(number))
        nursery.start_soon(trio.serve_listeners, _answer(body), [listener])
    urls = [cluster.url(1), cluster.url(2)]
    asked = await fetch_cluster(cluster.network.host("new"), urls, step_seconds=10, log=cluster.log)
    assert asked is not None
    assert asked.members == MEMBERS
    assert (asked.cluster_id, asked.version) == (0xC1, None)


async def test_fetching_the_cluster_fails_if_no_peer_responds(autojump_clock, cluster) -> None:
    began = trio.current_time()
    cluster.network.host("m1").listen(cluster.url(1))  # accepts connections but never responds
    urls = [cluster.url(1), cluster.url(2)]
    assert await fetch_cluster(cluster.network.host("new"), urls, step_seconds=10, log=cluster.log) is None
    assert trio.current_time() - began == 10


async def test_fetch_cluster_returns_the_cluster_id_members_and_version(autojump_clock, cluster) -> None:
    node = await cluster.add(1, peers=[1])
    node.handler.listed = MEMBERS
    asked = await fetch_cluster(cluster.network.host("new"), [node.url], step_seconds=10, log=cluster.log)
    assert asked == (0xC1, MEMBERS, "3.5.1")


def test_the_member_list_json_format_matches_etcd() -> None:
    assert encode_members(MEMBERS) == (
        b'[{"id":7,"peerURLs":["http://m7:2380"],"name":"m7","clientURLs":["http://m7:2379"]},'
        b'{"id":18446744073709551615,"peerURLs":["http://m8:2380","http://m8:2381"],"name":"","clientURLs":[],'
        b'"isLearner":true}]\n'
    )
    assert decode_members(encode_members(MEMBERS)) == MEMBERS
    assert decode_members(b'[{"id":9,"peerURLs":null,"new":{}}]') == (Member(9),)
    with pytest.raises(BadMembers, match="with a numeric id"):
        decode_members(b'[{"id":1.5}]')


def _answer(body: bytes):
    async def serve(stream) -> None:
        await stream.receive_some()
        head = b"HTTP/1.1 200 OK\r\nX-Etcd-Cluster-ID: c1\r\nContent-Length: %d\r\n\r\n" % len(body)
        await stream.send_all(head + body)

    return serve
