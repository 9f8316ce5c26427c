"""Fetches the cluster's ID and members from other members, before this one has joined."""

from collections.abc import Sequence
from http import HTTPStatus
from typing import Final, NamedTuple

from trioetcd.log import Logger
from trioetcd.net.sockets import step_timeout
from trioetcd.node.environment import Dialer
from trioetcd.peer.calls.members import BadMembers, decode_members
from trioetcd.peer.calls.requests import get
from trioetcd.peer.errors import NETWORK_ERRORS, describe
from trioetcd.peer.headers import BadHeader, read_id
from trioetcd.storage.members import Member

_REASON_BYTES_MAX: Final = 1000


class RemoteCluster(NamedTuple):
    """A cluster as reported by one member. `version` is that member's version, or None if it runs etcd."""

    cluster_id: int
    members: tuple[Member, ...]
    version: str | None


async def fetch_cluster(
    dialer: Dialer, urls: Sequence[str], *, step_seconds: float, log: Logger
) -> RemoteCluster | None:
    """Return the cluster as reported by the first peer with a non-empty member list, or None.

    A newly joined peer has an empty list until it receives the log, which may require this member to start first.
    """
    for url in urls:
        try:
            with step_timeout(step_seconds, "connecting"):
                cluster = await fetch_members(dialer, url)
        except (*NETWORK_ERRORS, BadMembers, BadHeader) as error:
            log.info("could not fetch the member list from a peer", url=url, reason=describe(error))
            continue
        if cluster is not None:
            return cluster
    return None


async def fetch_members(dialer: Dialer, url: str) -> RemoteCluster | None:
    """Query one peer. Return None if it lists no members."""
    response = await get(dialer, url, "/members")
    if response.status == HTTPStatus.FORBIDDEN:
        raise BadMembers(f"refused: {response.body[:_REASON_BYTES_MAX].decode(errors='replace').strip()}")
    if response.status != HTTPStatus.OK:
        return None
    cluster_id = read_id(response.headers.get(b"x-etcd-cluster-id", b"0"), "X-Etcd-Cluster-ID")
    version = response.headers.get(b"x-server-version")
    text = None if version is None else version.decode("latin-1")
    members = decode_members(response.body)
    return RemoteCluster(cluster_id, members, text) if members else None
