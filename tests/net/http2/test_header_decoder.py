"""Our HPACK decoder, compared with hpack's."""

import logging
import traceback
from random import Random

import hpack
import pytest

from trioetcd.net.http2 import ConnectionFault, ErrorCode
from trioetcd.net.http2.decoder import Decoder

FIELDS_BYTES_MAX = 500
NAMES = (b":authority", b":method", b"www-authenticate", b"token", b"")


def random_block(random: Random, encoder: hpack.Encoder) -> bytes:
    if random.random() < 0.2:
        encoder.header_table_size = random.choice((0, 37, 40, 74, random.randrange(300), 4096, 4097))
    values = (b"", b"GET", b"x" * 127, random.randbytes(random.randrange(20)))
    fields = [(random.choice(NAMES), random.choice(values), random.random() < 0.2) for _ in range(random.randrange(7))]
    block = bytearray(encoder.encode(fields, huffman=random.random() < 0.5))
    if random.random() < 0.2:
        at = random.randint(0, len(block))
        damage = random.choice((b"", random.randbytes(1), b"\xff" * 7, b"\x80", b"\x20"))
        block[at : at + random.choice((0, 1, len(block)))] = damage
    if random.random() < 0.1:
        block.append(0x80 | random.randrange(61, 66))  # may refer to an evicted field
    return bytes(block)


def compare_until_rejected(seed: int) -> ErrorCode:
    random, encoder = Random(seed), hpack.Encoder()
    ours, theirs = Decoder(fields_bytes_max=FIELDS_BYTES_MAX), hpack.Decoder(FIELDS_BYTES_MAX)
    while True:
        block = random_block(random, encoder)
        try:
            expected = theirs.decode(block, raw=True)
        except hpack.HPACKError as error:
            is_large = isinstance(error, hpack.OversizedHeaderListError)
            break
        assert ours.decode(block) == expected, seed
    with pytest.raises(ConnectionFault) as caught:
        ours.decode(block)
    assert caught.value.code == (ErrorCode.ENHANCE_YOUR_CALM if is_large else ErrorCode.COMPRESSION_ERROR), seed
    return caught.value.code


def test_valid_and_damaged_blocks_have_the_same_outcome_as_in_hpack() -> None:
    assert set(map(compare_until_rejected, range(300))) == {ErrorCode.ENHANCE_YOUR_CALM, ErrorCode.COMPRESSION_ERROR}


def test_neither_an_eviction_nor_an_error_reveals_a_field(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.DEBUG)
    decoder, field = Decoder(fields_bytes_max=FIELDS_BYTES_MAX, table_bytes_max=50), b"\x40\5token\6hunter"
    assert decoder.decode(field * 2) == [(b"token", b"hunter")] * 2
    with pytest.raises(ConnectionFault) as caught:
        decoder.decode(b"\0" + b"\xff" * 7 + field)
    assert "hunter" not in caplog.text + "".join(traceback.format_exception(caught.value))
