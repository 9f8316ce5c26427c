"""Randomized tests of inline requests."""

import select
from collections.abc import Iterator
from contextlib import suppress
from itertools import pairwise
from random import Random

import pytest
import trio
from trio.testing import MockClock, wait_all_tasks_blocked

from tests.net.http11.inline_rig import Rig, ok, post, serving
from trioetcd.net.http11 import Phase

pytestmark = pytest.mark.skipif(not hasattr(select, "epoll"), reason="this system has no epoll")


def answers_in(received: bytes) -> tuple[list[bytes], bytes]:
    """Return the bodies of the complete responses, and the remaining bytes."""
    found = []
    while (end := received.find(b"\r\n\r\n") + 4) > 3:
        assert received.startswith(b"HTTP/1.1 200 OK\r\n"), "expected a 200 status line at the start of each response"
        size = int(received[:end].partition(b"Content-Length: ")[2])
        if len(received) < end + size:
            break
        found.append(received[end : end + size])
        received = received[end + size :]
    return found, received


def bursts_of(bodies: list[bytes], random: Random) -> Iterator[list[bytes]]:
    """Yield bursts that usually contain one request, but may be pipelined or fragmented."""
    while bodies:
        together = random.choice([1, 1, 1, 1, 1, 2, 3])
        data = b"".join(map(post, bodies[:together]))
        del bodies[:together]
        cuts = sorted(random.choices(range(len(data)), k=random.choice([0, 0, 0, 1, 2])))
        yield [data[start:end] for start, end in pairwise([0, *cuts, len(data)])]


async def converse(rig: Rig, bodies: list[bytes], random: Random) -> list[bytes]:
    """Send requests with these bodies, complete them at random times, and return the response bodies."""
    for size in {len(body) for body in bodies}:  # prime the header cache
        await rig.exchange(post(b"long".ljust(size, b".")))
    bursts = bursts_of(list(bodies), random)
    pieces: list[bytes] = []
    answers: list[bytes] = []
    rest = b""
    while len(answers) < len(bodies):
        match random.choice(["send", "send", "sleep", "answer", "read"]):
            case "send":
                if not pieces and (rig.connection.phase is Phase.IDLE or random.random() < 0.05):
                    pieces = next(bursts, [])
                if pieces:
                    with suppress(BlockingIOError):
                        pieces[0] = pieces[0][rig.peer.send(pieces[0]) :]
                    pieces = pieces if pieces[0] else pieces[1:]
                if random.random() < 0.8:
                    await wait_all_tasks_blocked()
            case "sleep":
                await trio.sleep(random.choice([0, 0, 0, 0.1, 1]))
            case "answer" if rig.calls:
                rig.calls.pop(0).answer(random.choice([None, None, None, b"." * 1_000_000]))
            case "read":
                more, rest = answers_in(rest + await rig.received())
                answers += more
    assert rest == b""
    return answers


@pytest.mark.parametrize("seed", range(20))
async def test_every_request_gets_one_response_in_order(autojump_clock: MockClock, seed: int) -> None:
    """Pipelining, fragmentation, response timing and the client's reads are all random."""
    random = Random(seed)
    kinds = random.choices([b"now", b"slow", b"long"], k=60)
    bodies = [b"%b%03d%b" % (kind, number, b"." * random.choice([0, 0, 500])) for number, kind in enumerate(kinds)]
    async with serving() as rig:
        answers = await converse(rig, bodies, random)
        assert len(rig.inline_bodies) >= 2
        for body, answer in zip(bodies, answers, strict=True):
            assert answer.removeprefix(b"long:") == body or (len(answer) == 1_000_000 and body.startswith(b"slow"))
        assert rig.reader.calls.count == 0
        assert await rig.exchange(post(b"now")) == ok(b"now")
