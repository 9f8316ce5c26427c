"""Encoding a record directly gives the same bytes as encoding its `KeyValue`."""

from random import Random

import pytest

from trioetcd.api import json_codec, proto_codec
from trioetcd.api import messages as m
from trioetcd.storage.mvcc.encodings import json_of, protobuf_of
from trioetcd.storage.mvcc.etcd_records import etcd_records
from trioetcd.storage.mvcc.records import encode_record, encode_tombstone
from trioetcd.storage.mvcc.revision import record_key

NUMBERS = (1, 127, 128, 16_383, 16_384, 2**31, 2**63 - 1)
SIZES = (0, 1, 127, 128, 300, 20_000)


@pytest.mark.parametrize("seed", range(200))
def test_encoding_a_stored_record_directly_matches_the_protobuf_and_json_codecs(seed: int) -> None:
    random = Random(f"{seed} encodings")
    version, *revisions = (random.choice(NUMBERS) for _ in range(3))
    create, mod = sorted(revisions)
    key, value = random.randbytes(random.choice(SIZES[1:])), random.randbytes(random.choice(SIZES))
    lease = random.choice([0, 0, 7, 2**62, -1])
    record = encode_record(create, mod, version, lease, key, value)
    kv = m.KeyValue(key, create, mod, version, value, lease)
    assert protobuf_of(record) == proto_codec.encode(m.RangeResponse(kvs=[kv]))
    converted = etcd_records([(record_key(2), record), (record_key(3), encode_tombstone(mod, key))])
    assert [value for _, value in converted] == [proto_codec.encode(kv), proto_codec.encode(m.KeyValue(key))]
    assert json_of(record) == json_codec.encode(kv)
