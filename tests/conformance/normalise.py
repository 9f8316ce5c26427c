"""Masks differences between responses, each for a reason. Everything else is compared byte for byte.

These also differ between two runs of etcd:

- `cluster_id`, `member_id`: hashed from URLs and ports.
- `raft_term`: depends on the number of elections at startup.
- The member's own `127.0.0.1:PORT`: each server has different ports.
- `Date`: the current time.
- `Sec-WebSocket-Accept`: derived from the client's key.
- Spaces around the alarms in a status: Go's protobuf adds them at random in newer releases.

A client can see these, so docs/DIFFERENCES.md mentions them:

- `Content-Length` versus chunking in unary responses: each server chooses by its own buffer size. The length is still
  verified.
- Stream lines over 2 KiB: Go's buffer splits them before the newline, whereas we always send one chunk.
- `X-Accel-Buffering`: only we send it.
- Header order: not significant in HTTP.
- The close frame of a failed WebSocket: etcd's proxy drops the connection, whereas we send a close frame first.
- The text of an error for invalid JSON or base64: etcd's names Go types, and differs between its releases.

Fields added after 3.5 are removed when the reference is 3.5. A case can also mask the fields in `MAY_HIDE`, and the
order of the arrays in `MAY_SORT`. `v2_steps.py` has the masks of the v2 API.

Revisions are compared exactly, because both servers start empty and receive the same requests in the same order. Stream
chunks are compared individually, because each watch message is exactly one chunk.
"""

import re
from collections.abc import Iterable

from tests.harness.servers import Server
from tests.harness.wire import Answer

INVALID_JSON = (
    *(b"invalid JSON", b"json: cannot unmarshal", b"invalid character", b"illegal base64 data"),
    *(b"unexpected EOF", b"unexpected end of JSON input"),
)
PLACEHOLDERS = (
    (re.compile(rb'"cluster_id":"[0-9]+"'), b'"cluster_id":"CLUSTER"'),
    (re.compile(rb'"member_id":"[0-9]+"'), b'"member_id":"MEMBER"'),
    (re.compile(rb'"raft_term":"[0-9]+"'), b'"raft_term":"TERM"'),
    (re.compile(rb'(invalid binary header [^:]*): [^"]*'), rb"\1"),
    (re.compile(rb'("(?:error|message)":)"(?:%b)(?:[^"\\]|\\.)*"' % b"|".join(INVALID_JSON)), rb'\1"INVALID JSON"'),
)
LATER_FIELDS = (
    (re.compile(rb',"(?:hash_revision|storageVersion|dbSizeQuota)":"[^"]*"'), b""),
    (re.compile(rb',"downgradeInfo":\{[^}]*\}'), b""),
    (re.compile(rb'("blob":"[^"]*"),"version":"[^"]*"'), rb"\1"),
)
HEADERS_IGNORED = frozenset(
    {"date", "content-length", "transfer-encoding", "sec-websocket-accept", "x-accel-buffering"}
)
MAY_HIDE = {
    *("leader", "memberID"),  # member IDs
    *("ID", "lease", "key"),  # member IDs, and lease IDs that the server chose, which also end the keys of locks
    "token",  # random
    "TTL",  # the remaining time depends on how long earlier steps took
    *("dbSize", "dbSizeInUse", "hash", "blob"),  # these describe the database's files; HashKV's hash is compared
    *("raftIndex", "raftAppliedIndex", "raftTerm"),  # we put several writes in one entry
    *("version", "etcdserver", "etcdcluster"),  # we report 3.7, also when the reference is 3.5
    *("storageVersion", "message"),  # in a downgrade, etcd lowers its versions after a delay, and we keep ours
    *("revision", "create_revision", "mod_revision", "value", "prev_kv"),  # the quotas fill at different writes
}
MAY_SORT = {
    "members",  # sorted by their IDs
    *("keys", "alarms", "errors"),  # in the order of a Go map
    "leases",  # etcd sorts them by expiry, which depends on timing
}


def without_later_fields(body: bytes) -> bytes:
    """Remove the fields added after etcd 3.5 from a JSON response."""
    for pattern, rest in LATER_FIELDS:
        body = pattern.sub(rest, body)
    return body


def normalise_body(body: bytes, server: Server, hide: Iterable[str] = ()) -> str:
    """Replace the values that may differ with placeholders."""
    for pattern, placeholder in PLACEHOLDERS:
        body = pattern.sub(placeholder, body)
    body = re.sub(rb'("|  ?)alarm:([A-Z]+) ?"', lambda found: found[1][:1] + b"alarm:" + found[2] + b'"', body)
    for name in hide:
        assert name in MAY_HIDE, f"add {name} to MAY_HIDE, with the reason"
        body = re.sub(rb'"%s":("[^"]*"|-?[0-9]+)' % name.encode(), b'"%s":HIDDEN' % name.encode(), body)
    body = body.replace(b"127.0.0.1:%d" % server.client_port, b"CLIENT-ADDRESS")
    body = body.replace(b"127.0.0.1:%d" % server.peer_port, b"PEER-ADDRESS")
    return body.decode("utf-8", "backslashreplace")


def normalise_headers(headers: Iterable[tuple[str, str]]) -> list[str]:
    """Return the significant headers, sorted."""
    return sorted(f"{name}: {value}" for name, value in headers if name not in HEADERS_IGNORED)


def sort_array(body: str, name: str) -> str:
    """Sort the elements of the flat array `name` within a body."""
    assert name in MAY_SORT, f"add {name} to MAY_SORT, with the reason"
    start = body.find(f'"{name}":[')
    if start < 0:
        return body
    start += len(name) + 4
    elements, depth, end = [""], 0, start
    while depth or body[end] != "]":
        depth += {"[": 1, "{": 1, "]": -1, "}": -1}.get(body[end], 0)
        if body[end] == "," and depth == 0:
            elements.append("")
        else:
            elements[-1] += body[end]
        end += 1
    return body[:start] + ",".join(sorted(elements)) + body[end:]


def normalise_answer(
    answer: Answer, server: Server, hide: Iterable[str] = (), unordered: Iterable[str] = ()
) -> list[str]:
    """Format a unary response as lines for comparison and for failure messages."""
    body = normalise_body(answer.body, server, hide)
    for name in unordered:
        body = sort_array(body, name)
    return [
        f"{answer.status} {answer.reason}",
        *normalise_headers(answer.headers),
        body,
    ]
