"""The JSON member list returned by the peer endpoints `/members` and `/members/promote`.

    [{"id":1,"peerURLs":["http://h:2380"],"name":"m1","clientURLs":["http://h:2379"],"isLearner":true}]

Field names match etcd's. IDs are numbers, unlike in the client API, and `isLearner` is omitted when false.
"""

from collections.abc import Iterable

from trioetcd.storage.members import Member
from trioetcd.util import json_text


class BadMembers(ValueError):
    """A member list could not be decoded."""


def encode_members(members: Iterable[Member]) -> bytes:
    """Encode members as a JSON array with a trailing newline."""
    rows = [
        {"id": one.id, "peerURLs": list(one.peer_urls), "name": one.name, "clientURLs": list(one.client_urls)}
        | ({"isLearner": True} if one.is_learner else {})
        for one in members
    ]
    return json_text.dumps(rows) + b"\n"


def decode_members(data: bytes) -> tuple[Member, ...]:
    """Decode a member list, ignoring unknown fields, or raise `BadMembers`."""
    try:
        rows = json_text.loads(data)
    except ValueError as error:
        raise BadMembers(f"expected a JSON array of members, got {data[:80]!r}") from error
    if not isinstance(rows, list):
        raise BadMembers(f"expected a JSON array of members, got {data[:80]!r}")
    return tuple(_member(row) for row in rows)


def _member(row: object) -> Member:
    if not isinstance(row, dict) or type(number := row.get("id")) is not int:
        raise BadMembers(f"expected a member object with a numeric id, got {row!r:.80}")
    name = row.get("name", "")
    if not isinstance(name, str):
        raise BadMembers(f"a member's name must be a string, got {name!r:.80}")
    return Member(number, name, _urls(row.get("peerURLs")), _urls(row.get("clientURLs")), row.get("isLearner") is True)


def _urls(value: object) -> tuple[str, ...]:
    """Parse a list of URLs. Go encodes an empty list as null."""
    if value is None:
        return ()
    if not isinstance(value, list) or not all(isinstance(url, str) for url in value):
        raise BadMembers(f"a member's URLs must be a list of strings, got {value!r:.80}")
    return tuple(value)
