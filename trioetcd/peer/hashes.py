"""Fetches the hash of another member's keys: `GET /members/hashkv` with the revision in a JSON body, as etcd does."""

from __future__ import annotations

from collections.abc import Sequence
from http import HTTPStatus
from typing import Any, Final

import orjson
import trio

from trioetcd.node.environment import Dialer
from trioetcd.node.protocols import PeerHash
from trioetcd.peer.errors import NETWORK_ERRORS
from trioetcd.peer.requests import get

FETCH_SECONDS: Final = 10.0
"""Timeout per URL. Hashing a million keys takes several seconds."""


class HashFetcher:
    """Fetches hashes over dedicated connections, so it works before the transport starts.

    Responses from other clusters are ignored. While a cluster is being replaced in place, old members with different
    data may still be listening at some addresses.
    """

    def __init__(self, *, dialer: Dialer, cluster_id: int) -> None:
        self._dialer = dialer
        self._cluster_id = cluster_id

    async def fetch(self, urls: Sequence[str], revision: int) -> PeerHash | None:
        """Return the hash at `revision` from the member at `urls`, or None if it is unavailable."""
        for url in urls:
            with trio.move_on_after(FETCH_SECONDS):
                try:
                    return await self._fetch(url, revision)
                except NETWORK_ERRORS:
                    continue
        return None

    async def _fetch(self, url: str, revision: int) -> PeerHash | None:
        body = orjson.dumps({"revision": revision})
        response = await get(self._dialer, url, "/members/hashkv", [(b"Content-Type", b"application/json")], body)
        is_ours = response.headers.get(b"x-etcd-cluster-id") == b"%x" % self._cluster_id
        return decode_hash(response.body) if response.status == HTTPStatus.OK and is_ours else None


def decode_hash(body: bytes) -> PeerHash | None:
    """Decode a response body, or return None if it is malformed."""
    try:
        response: Any = orjson.loads(body)
        fields = (response["hash"], response["header"]["revision"], response["compact_revision"])
    except (ValueError, TypeError, KeyError):
        return None
    return PeerHash(*fields) if all(type(field) is int for field in fields) else None
