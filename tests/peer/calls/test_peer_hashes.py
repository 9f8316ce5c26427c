"""Valid and invalid responses to a request for another member's hash."""

import pytest

from trioetcd.node.protocols import PeerHash
from trioetcd.peer.calls.hashes import decode_hash


def test_a_valid_hash_response_is_parsed() -> None:
    body = b'{"header":{"revision":61},"hash":3432716368,"compact_revision":41}'
    assert decode_hash(body) == PeerHash(hash=3432716368, revision=61, compact_revision=41)


@pytest.mark.parametrize(
    "body",
    [
        b"",
        b"[]",
        b"{}",
        b'{"hash":1,"compact_revision":2}',
        b'{"header":{"revision":"6"},"hash":1,"compact_revision":2}',
    ],
)
def test_invalid_hash_responses_are_rejected(body: bytes) -> None:
    assert decode_hash(body) is None
