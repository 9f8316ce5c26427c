"""The peer streams' frames, compared with wsproto, which releases up to 0.4.0 use at the other end."""

from random import Random

import pytest
from wsproto.connection import CLIENT, SERVER, Connection
from wsproto.events import BytesMessage

from trioetcd.peer.websocket_frames import MessageReader, binary_message

SIZES = [0, 1, 125, 126, 127, 128, 65_535, 65_536, 70_000]


@pytest.mark.parametrize("size", SIZES)
def test_a_message_has_the_same_bytes_as_wsproto_sends(size):
    payload = Random(size).randbytes(size)
    assert binary_message(payload) == Connection(SERVER).send(BytesMessage(payload))


def random_stream(random, sizes):
    """Return messages, and their bytes with random fragmentation."""
    server, data = Connection(SERVER), b""
    messages = [[random.randbytes(random.choice(sizes)) for _ in range(random.choice([1, 1, 2, 4]))] for _ in range(6)]
    for parts in messages:
        for number, part in enumerate(parts, start=1):
            data += server.send(BytesMessage(part, message_finished=number == len(parts)))
    return [b"".join(parts) for parts in messages], data


def read_in_pieces(data, random):
    reader, messages, start = MessageReader(message_bytes_max=1 << 20), [], 0
    while start < len(data) and not reader.problem:
        end = start + random.choice([1, 1, 1, 2, 3, 9, 130, 70_000])
        messages += reader.feed(data[start:end])
        start = end
    return messages, reader.problem


@pytest.mark.parametrize("seed", range(50))
def test_messages_survive_any_fragmentation_and_any_split(seed):
    random = Random(seed)
    messages, data = random_stream(random, SIZES)
    assert read_in_pieces(data, random) == (messages, None)


def test_a_damaged_stream_yields_the_same_messages_as_in_wsproto():
    problems = 0
    for seed in range(500):
        random, client = Random(seed), Connection(CLIENT)
        data = bytearray(random_stream(random, [0, 1, 2, 5])[1])
        data[random.randrange(len(data))] ^= 1 << random.randrange(8)
        client.receive_data(data)
        expected, partial = [], b""
        for event in client.events():
            if not isinstance(event, BytesMessage):
                break
            partial += event.data
            if event.message_finished:
                expected.append(partial)
                partial = b""
        messages, problem = read_in_pieces(bytes(data), random)
        assert messages == expected, f"seed {seed}"
        problems += problem is not None
    assert problems > 100


def test_fragments_count_toward_the_size_limit():
    reader = MessageReader(message_bytes_max=5)
    assert reader.feed(b"\x02\x03abc\x80\x02de" + b"\x02\x03abc\x80\x03") == [b"abcde"]
    assert "limit of 5 bytes" in reader.problem
