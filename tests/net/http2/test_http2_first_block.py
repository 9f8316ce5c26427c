"""A connection's first header block comes from the shared cache, without disturbing the client's HPACK table."""

from random import Random

import pytest
from hpack import Encoder

from tests.net.http2.rig import REQUEST
from trioetcd.net.http2 import HeaderBlockCache, decode_string
from trioetcd.net.http2.header_reader import HeaderReader


def test_connections_share_their_first_block():
    heads, block = HeaderBlockCache(), Encoder().encode(REQUEST)
    assert HeaderReader(heads).read(block)[0] is HeaderReader(heads).read(block)[0]


@pytest.mark.parametrize("seed", range(5))
def test_blocks_decode_correctly_whatever_the_first_one_did_to_the_table(seed):
    random, heads = Random(seed), HeaderBlockCache(varying=b"deadline")
    for _ in range(50):
        encoder, reader = Encoder(), HeaderReader(heads)
        for _ in range(4):
            if random.random() < 0.2:
                encoder.header_table_size = random.choice([100, 4096])
            extra = random.choices([("a", "1"), ("b", "2")], k=random.randrange(3))  # a repeated field is indexed
            block = encoder.encode([*REQUEST, ("deadline", deadline := random.choice("123")), *extra])
            if random.random() < 0.2:
                reader.skip(block)
                continue
            head, varying = reader.read(block)
            assert (head.first(b"deadline") if varying is None else decode_string(varying)) == deadline.encode()
            fields = [(name.decode(), value.decode()) for name, value in head.fields if name != b"deadline"]
            assert fields == [*REQUEST, *extra]
