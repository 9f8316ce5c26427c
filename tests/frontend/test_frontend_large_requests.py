"""The limit on decoding large requests concurrently."""

from collections.abc import Generator

import trio

from trioetcd.frontend.large_requests import CONCURRENCY_MAX, decode_large
from trioetcd.scheduling.fairness.flows import OWN


async def test_the_number_of_large_requests_decoded_concurrently_is_limited() -> None:
    running, seen = set[int](), list[int]()

    def steps(number: int) -> Generator[None]:
        running.add(number)
        for _ in range(5):
            seen.append(len(running))
            yield
        running.remove(number)

    async with trio.open_nursery() as nursery:
        for number in range(3 * CONCURRENCY_MAX):
            nursery.start_soon(decode_large, steps(number), OWN.client)
    assert len(seen) == 15 * CONCURRENCY_MAX
    assert max(seen) == CONCURRENCY_MAX
