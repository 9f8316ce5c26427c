"""Passwords are hashed and verified off the event loop, with limited concurrency."""

from collections.abc import Callable
from random import Random

import bcrypt
import pytest
import trio
from trio.testing import MockClock

from trioetcd.api.errors import ApiError
from trioetcd.node.auth.passwords import CONCURRENCY_MAX, Passwords


async def _inline(work: Callable[[], None]) -> None:
    await trio.lowlevel.checkpoint()
    work()


def passwords(run_blocking: Callable[[Callable[[], None]], object] = _inline, seed: int = 1) -> Passwords:
    return Passwords(cost=4, secrets=Random(seed), run_blocking=run_blocking)  # type: ignore[arg-type] # a fake


@pytest.mark.parametrize("password", ["", "apw", "päß€", "a\0b", "x" * 72, "\ud800"])
async def test_a_password_matches_its_hash(password: str) -> None:
    made = passwords()
    hashed = await made.hash(password)
    assert await made.matches(password, hashed)
    assert not await made.matches(f"!{password}", hashed)


@pytest.mark.parametrize("password", ["x" * 73, "x" * 71 + "ß"])
async def test_hashing_a_password_longer_than_72_bytes_is_refused(password: str) -> None:
    """bcrypt would ignore the extra bytes, so a different password would also be accepted."""
    with pytest.raises(ApiError, match="bcrypt: password length exceeds 72 bytes"):
        await passwords().hash(password)


async def test_a_password_above_72_bytes_matches_the_hash_of_its_first_72_bytes() -> None:
    made = passwords()
    assert await made.matches("x" * 73, await made.hash("x" * 72))


async def test_every_hash_has_its_own_salt_and_the_configured_cost() -> None:
    made = passwords()
    hashes = {await made.hash("apw") for _ in range(20)}
    assert len(hashes) == 20
    assert all(one.startswith(b"$2b$04$") and bcrypt.checkpw(b"apw", one) for one in hashes)


async def test_the_same_seed_gives_the_same_hash() -> None:
    assert await passwords(seed=5).hash("apw") == await passwords(seed=5).hash("apw")


@pytest.mark.parametrize("hashed", [b"", b"abc", b"$2b$04$short", b"\xff"])
async def test_an_invalid_hash_never_matches(hashed: bytes) -> None:
    assert not await passwords().matches("", hashed)


async def test_the_number_of_concurrent_bcrypt_hashes_is_limited(autojump_clock: MockClock) -> None:
    running = peak = 0

    async def slow(work: Callable[[], None]) -> None:
        nonlocal running, peak
        running += 1
        peak = max(peak, running)
        await trio.sleep(1)
        work()
        running -= 1

    made = passwords(slow)
    async with trio.open_nursery() as nursery:
        for _ in range(7):
            nursery.start_soon(made.hash, "apw")
    assert peak == CONCURRENCY_MAX
