"""The shortcuts for large revisions agree with the general encoder at every length of a varint."""

from random import Random

from trioetcd.api import messages as m
from trioetcd.api.proto_codec import decode, encode
from trioetcd.storage.mvcc.encodings import key_value_of
from trioetcd.storage.mvcc.records import encode_record


def test_revisions_of_every_size_survive_encoding_and_decoding() -> None:
    random = Random(0)
    for bits in range(63):
        for revision in (2**bits - 1, 2**bits, 2**bits + 1, 2**bits + random.getrandbits(bits)):
            kv = m.KeyValue(b"k", revision, revision + 1, 1, b"v")
            assert key_value_of(encode_record(revision, revision + 1, 1, 0, b"k", b"v")) == encode(kv)
            assert decode(m.KeyValue, encode(kv)) == kv
