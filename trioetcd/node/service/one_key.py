"""Ranges and puts of one key, the most frequent requests of all, between bytes and bytes: without messages.

A range takes half of the instructions so, and a put in JSON three quarters.
"""

from __future__ import annotations

from binascii import a2b_base64
from collections.abc import Callable
from typing import Final

from pybase64 import b64decode

from trioetcd.api import messages as m
from trioetcd.api.encoding import Encoding
from trioetcd.api.json_encode import encode as encode_json
from trioetcd.api.proto_codec import encode
from trioetcd.node.calls import FastPath, FastWrite
from trioetcd.node.consensus.proposals import Proposals
from trioetcd.node.maintenance.quota import Quota
from trioetcd.node.parking import Waiter
from trioetcd.node.service.headers import Headers
from trioetcd.storage.machine import StateMachine
from trioetcd.storage.requests import PlainPut

_KEY_TAG: Final = encode(m.RangeRequest(key=b"k"))[0]
_JSON_END: Final = b'"}'
_PROTOBUF_END: Final = encode(m.RangeResponse(count=1))
_JSON: Final = Encoding.JSON  # as Python takes its time to find a member of an enumeration


def front_bytes(request: bytes, encoding: Encoding) -> int:
    """The bytes that a `RangeRequest` of nothing but a key has before that; 0 for one that is written otherwise.

    The rest is a key in protobuf, and a key with `_JSON_END` in JSON.
    """
    if encoding is _JSON:
        return _json_front_bytes(request)
    size = len(request) - 2
    return 2 if 0 < size < 128 and request[0] == _KEY_TAG and request[1] == size else 0


def _json_front_bytes(request: bytes) -> int:
    """The bytes before the key, in compact JSON and in that of Python's `json.dumps`."""
    if request[:8] == b'{"key":"':
        return 8
    return 9 if request[:9] == b'{"key": "' else 0


def _put_front_bytes(request: bytes) -> int:
    """As `_json_front_bytes`, but 0 for more than two fields: to find a lease only in `begin` costs it a tenth more."""
    return _json_front_bytes(request) if request.find(b",") == request.rfind(b",") else 0


def key_of_json(rest: bytes) -> bytes | None:
    """The key in the rest of a request in JSON; None if there is more, or it is written unusually.

    For so few bytes `binascii` costs a third of `pybase64`. It skips bytes that Go refuses; the length tells if there
    were any.
    """
    encoded = rest.removesuffix(_JSON_END)
    try:
        key = a2b_base64(encoded)
    except ValueError:
        return None
    return key if encoded is not rest and len(encoded) == (len(key) + 2) // 3 * 4 else None


def fast_range(*, machine: StateMachine, headers: Headers, may_read_now: Callable[[], bool]) -> FastPath:
    """The fast path of `KvService.range`: a key that lives, where this member alone can tell its value."""
    leadership = headers.leadership

    def answer_of(encoding: Encoding) -> Callable[[bytes], bytes | None]:
        revision = term = -1  # those of `start`, which is an encoded response up to its one version
        start = b""
        is_json, number = encoding is _JSON, int(encoding)
        end = b'],"count":"1"}' if is_json else _PROTOBUF_END

        def answer(rest: bytes) -> bytes | None:
            nonlocal revision, term, start
            if not may_read_now() or not (key := key_of_json(rest) if is_json else rest):
                return None
            store = machine.store
            rev = store.index.newest(key)
            if not rev:
                return None
            if revision != store.revision or term != leadership.term:
                revision, term = store.revision, leadership.term
                start = _encode_start(headers.current(), encoding)
            store.counts.ranges += 1
            return start + store.load_encoded[number](rev) + end

        return answer

    return FastPath(front_bytes, [answer_of(encoding) for encoding in Encoding])


def fast_put(*, proposals: Proposals, quota: Quota, headers: Headers) -> FastWrite:
    """The fast path of `KvService.put`: a key and a value, and nothing else."""

    def begin(rest: bytes, waiter: Waiter) -> bool:
        encoded_key, _, tail = rest.partition(b'","value":"')
        if not tail:
            encoded_key, _, tail = rest.partition(b'", "value": "')
        encoded_value = tail.removesuffix(_JSON_END)
        if encoded_value is tail or quota.is_tight:
            return False
        try:
            key, value = a2b_base64(encoded_key), b64decode(encoded_value, None, True)
        except ValueError:
            return False
        if not key or len(encoded_key) != (len(key) + 2) // 3 * 4:  # as in `key_of_json`
            return False
        put = PlainPut()
        put.key = key
        put.value = value
        proposals.enqueue(put, waiter)
        return True

    return FastWrite(_put_front_bytes, begin, headers.put_response_json)


def _encode_start(header: m.ResponseHeader, encoding: Encoding) -> bytes:
    response = m.RangeResponse(header)
    if encoding is Encoding.JSON:
        return encode_json(response).removesuffix(b"}") + b',"kvs":['
    return encode(response)
