"""A burst, however it is split, has the same encoding as its responses one by one."""

from random import Random

import pytest

from trioetcd.api import json_codec, proto_codec
from trioetcd.api import messages as m
from trioetcd.frontend.grpc.framing import frame_message
from trioetcd.frontend.grpc.streaming import ResponseEncoder
from trioetcd.frontend.stream_encoding import json_burst
from trioetcd.node.methods import BurstMessage
from trioetcd.storage.mvcc.watch_burst import Burst
from trioetcd.storage.mvcc.watch_delivery import SharedEvent, WatchDelivery, split_delivery, unsplit_bytes_max


@pytest.mark.parametrize("seed", range(20))
def test_a_burst_is_encoded_like_separate_responses(seed):
    random, encoder = Random(seed), ResponseEncoder()
    changes = [
        SharedEvent(m.KeyValue(b"%d" % key, 2, revision, 1, bytes(random.choice([0, 300]))), m.KeyValue(b"old"))
        for revision in range(125, 131)
        for key in range(random.randint(1, 4))
    ]
    matches = {
        (watch_id, random.random() < 0.5, False): [one for one in changes if random.random() < 0.7]
        for watch_id in random.sample([0, 1, 300, -5], random.randint(1, 4))
    }
    events, recipients = zip(*((one, to) for to, matched in matches.items() for one in matched), strict=True)
    burst = Burst.ordered(events, recipients, sum(one.size_bytes for one in events))
    for term, bytes_max in enumerate([0, 500, 10**6, 10**6], 1):
        expected = [
            m.WatchResponse(m.ResponseHeader(7, 8, revision, term), watch_id, events=found)
            for revision in range(125, 131)
            for (watch_id, prev_kv, _), matched in matches.items()
            if (found := [one.message(with_prev=prev_kv) for one in matched if one.mod_revision == revision])
        ]
        parts = [BurstMessage((7, 8, term), part) for part in burst.split(bytes_max)]
        data, counts = zip(*map(encoder.encode, parts), strict=True)
        assert b"".join(data) == b"".join(frame_message(proto_codec.encode(one)) for one in expected)
        assert sum(counts) == len(expected)
        assert all(part.burst.size_bytes <= bytes_max or count == 1 for part, count in zip(parts, counts, strict=True))
        lines = [line for part in parts for line in json_burst(part)]
        assert lines == [json_codec.encode_stream_result(json_codec.encode(one)) for one in expected]


def test_streams_that_differ_only_in_their_watch_ids_share_the_encoding(monkeypatch):
    events = tuple(SharedEvent(m.KeyValue(b"k", 2, revision), m.KeyValue(b"old")) for revision in (2, 3))
    divided, responses, encoder = [], Burst.responses, ResponseEncoder()
    monkeypatch.setattr(Burst, "responses", lambda burst: divided.append(burst) or responses(burst))
    for watch_id in range(0, 300, 7):
        prev_kv = bool(watch_id % 2)
        burst = BurstMessage((7, 8, 9), Burst(events, ((watch_id, prev_kv, False),) * 2, 0))
        expected = [
            m.WatchResponse(
                m.ResponseHeader(7, 8, one.mod_revision, 9), watch_id, events=[one.message(with_prev=prev_kv)]
            )
            for one in events
        ]
        assert encoder.encode(burst)[0] == b"".join(frame_message(proto_codec.encode(one)) for one in expected)
        assert json_burst(burst) == [json_codec.encode_stream_result(json_codec.encode(one)) for one in expected]
    assert len(divided) == 4  # for each format, with and without previous versions


@pytest.mark.parametrize("fragment_bytes", [600, 20_000])
def test_a_response_that_fits_into_a_burst_needs_no_fragments(fragment_bytes):
    large = 2**63 - 1
    kv, header = m.KeyValue(b"k", large, large, large, b"v", -1), m.ResponseHeader(large, large, large, large)
    event = SharedEvent(kv, kv)
    events = (event,) * (unsplit_bytes_max(fragment_bytes) // event.size_bytes)
    delivery = WatchDelivery(-5, large, events=events, prev_kv=True, may_split=True)
    parts = split_delivery(delivery, fragment_bytes, lambda one: proto_codec.encoded_size(one.response(header)))
    assert events
    assert [*parts] == [delivery]
