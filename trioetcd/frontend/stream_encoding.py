"""Encodes stream responses. An event shared by many watchers is encoded once per wire format."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final, TypeGuard

from trioetcd.api import json_codec, proto_codec
from trioetcd.api import messages as m
from trioetcd.node.methods import WatchMessage
from trioetcd.slicing.scheduling import next_slice
from trioetcd.storage.mvcc.watch_delivery import SharedEvent, WatchDelivery

_EVENTS_PER_SLICE: Final = 1_000
_BYTES_PER_SLICE: Final = 2 << 20


async def prepare_json_line(response: WatchMessage) -> None:
    """Pre-encode a large message's events for `json_line` without blocking the event loop."""
    await _encode_events(response.delivery, _json_event_with_prev if response.delivery.prev_kv else _json_event)


async def prepare_protobuf(response: WatchMessage) -> None:
    """Pre-encode a large message's events for `protobuf` without blocking the event loop."""
    await _encode_events(response.delivery, _proto_event_with_prev if response.delivery.prev_kv else _proto_event)


def is_large(response: object) -> TypeGuard[WatchMessage]:
    """Return True if encoding the response in one slice would block the event loop."""
    if not isinstance(response, WatchMessage):
        return False
    count = len(response.delivery.events)
    return count > 1 and (count > _EVENTS_PER_SLICE or response.delivery.size_bytes > _BYTES_PER_SLICE)


async def _encode_events(delivery: WatchDelivery, encode: Callable[[SharedEvent], bytes]) -> None:
    """Encode the events in batches, yielding between them. Each event caches its encoding."""

    def slices() -> Iterator[bool]:
        left_events, left_bytes = _EVENTS_PER_SLICE, _BYTES_PER_SLICE
        for shared in delivery.events:
            left_events, left_bytes = left_events - 1, left_bytes - len(encode(shared))
            if left_events <= 0 or left_bytes <= 0:
                left_events, left_bytes = _EVENTS_PER_SLICE, _BYTES_PER_SLICE
                yield True

    remaining = slices()
    while await next_slice(remaining):
        continue


def json_line(response: object) -> bytes:
    """Encode a response as one newline-terminated line of JSON, as etcd's gateway does."""
    if not isinstance(response, WatchMessage):
        return json_codec.encode_stream_result(json_codec.encode(response))
    event = _json_event_with_prev if response.delivery.prev_kv else _json_event
    events = [event(shared) for shared in response.delivery.events]
    return json_codec.encode_stream_result(json_codec.encode_watch_response(_without_events(response), events))


def protobuf(response: object) -> bytes:
    if not isinstance(response, WatchMessage):
        return proto_codec.encode(response)
    event = _proto_event_with_prev if response.delivery.prev_kv else _proto_event
    return proto_codec.encode_watch_response(_without_events(response), map(event, response.delivery.events))


def _without_events(response: WatchMessage) -> m.WatchResponse:
    delivery = response.delivery
    return m.WatchResponse(
        response.header,
        delivery.watch_id,
        delivery.created,
        delivery.canceled,
        delivery.compact_revision,
        delivery.cancel_reason,
        delivery.fragment,
    )


def _json_event(shared: SharedEvent) -> bytes:
    if shared.json is None:
        shared.json = json_codec.encode(shared.message(with_prev=False))
    return shared.json


def _json_event_with_prev(shared: SharedEvent) -> bytes:
    if shared.json_with_prev is None:
        shared.json_with_prev = json_codec.encode(shared.message(with_prev=True))
    return shared.json_with_prev


def _proto_event(shared: SharedEvent) -> bytes:
    if shared.protobuf is None:
        shared.protobuf = proto_codec.encode_watched_event(shared.kv, None)
    return shared.protobuf


def _proto_event_with_prev(shared: SharedEvent) -> bytes:
    if shared.protobuf_with_prev is None:
        shared.protobuf_with_prev = proto_codec.encode_watched_event(shared.kv, shared.prev_kv)
    return shared.protobuf_with_prev
