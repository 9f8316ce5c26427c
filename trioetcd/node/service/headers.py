"""The header of every answer: which cluster, member, revision and term it comes from."""

from __future__ import annotations

from typing import Final

from trioetcd.api import messages as m
from trioetcd.api.encoding import Encoding
from trioetcd.api.json_encode import encode as encode_json
from trioetcd.api.proto_codec import encode as encode_proto
from trioetcd.node.consensus.leadership import Leadership
from trioetcd.storage.machine import StateMachine

_JSON: Final = Encoding.JSON  # as Python takes its time to find a member of an enumeration


class Headers:
    """Fills in headers. A response of apply comes with its revision alone; the rest is the member's."""

    def __init__(self, *, cluster_id: int, member_id: int, machine: StateMachine, leadership: Leadership) -> None:
        self.cluster_id = cluster_id
        self.member_id = member_id
        self._machine = machine
        self.leadership = leadership
        self._put_term = -1  # that of `_put_response`, which has a placeholder for the revision
        self._put_response = b""

    def current(self) -> m.ResponseHeader:
        """A header at the store's revision of now."""
        return self.at(self._machine.store.revision)

    def at(self, revision: int) -> m.ResponseHeader:
        """A header at a revision; 0 leaves it out."""
        return m.ResponseHeader(self.cluster_id, self.member_id, revision, self.leadership.term)

    def encode_put_response(self, revision: int, encoding: Encoding) -> bytes:
        """The encoded response to a put that changed the store to `revision` and asked for nothing else."""
        return self.put_response_json(revision) if encoding is _JSON else encode_proto(m.PutResponse(self.at(revision)))

    def put_response_json(self, revision: int) -> bytes:
        """That response in JSON. It is made of the one before, with a sixth of the instructions."""
        if self.leadership.term != self._put_term:
            self._put_term = self.leadership.term
            self._put_response = encode_json(m.PutResponse(self.at(1))).replace(b'"revision":"1"', b'"revision":"%d"')
        return self._put_response % revision

    def complete(self, header: m.ResponseHeader | None) -> None:
        """Fill in the header of a response of apply, which has the revision of its own write."""
        assert header is not None, "apply gives every response a header with its revision"
        header.cluster_id = self.cluster_id
        header.member_id = self.member_id
        header.raft_term = self.leadership.term
