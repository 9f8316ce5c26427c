"""A member that only its host program uses counts the time for which it was stopped toward every TTL."""

from __future__ import annotations

import shutil
import subprocess
import sys
from dataclasses import replace
from types import SimpleNamespace

import pytest
import trio

from tests.client.flavors import FLAVORS
from tests.embed.flavors import EMBED
from tests.harness.releases import extract_earlier_version
from tests.harness.servers import free_ports
from trioetcd.config.layout import Layout
from trioetcd.embed import embed, member

HOUR = 3600


@pytest.fixture
def wall(monkeypatch):
    """The members' wall clock, which stands still at `wall.now`."""
    clock, production = SimpleNamespace(now=1_800_000_000.0), member.production_environment
    monkeypatch.setattr(
        member,
        "production_environment",
        lambda *args, **named: replace(production(*args, **named), wall_seconds=lambda: clock.now),
    )
    return clock


async def put_token(folder, ttl=HOUR, **settings):
    async with embed(folder, **settings) as client:
        await client.put("token", "t", ttl=ttl)


async def time_left(folder, **settings):
    """Return the token's TTL in whole minutes, or None if it is gone."""
    async with embed(folder, **settings) as client:
        found = (await client.get("token")).kvs
        return round((await client.lease_time_to_live(found[0].lease)).TTL / 60) if found else None


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("flavor", FLAVORS)
def test_the_first_read_does_not_find_a_key_that_expired_meanwhile(flavor, tmp_path, wall):
    async def test():
        async with EMBED[flavor](tmp_path) as client:
            await client.put("short", "", ttl=60)
            await client.put("long", "", ttl=HOUR)
            await client.put("permanent", "")
        for seconds, expected in (
            (30, [b"long", b"permanent", b"short"]),
            (60, [b"long", b"permanent"]),
            (HOUR, [b"permanent"]),
        ):
            wall.now += seconds
            async with EMBED[flavor](tmp_path, wait_ready=False) as client:
                assert [pair.key for pair in (await client.get("", prefix=True)).kvs] == expected

    FLAVORS[flavor].run(test)


@pytest.mark.slow
async def test_a_lease_expires_during_a_later_run_and_a_renewal_restarts_it(tmp_path, wall):
    async with embed(tmp_path) as client:
        await client.put("renewed", "", lease=(renewed := await client.lease_grant(HOUR)))
        revision = (await client.put("token", "", ttl=HOUR)).header.revision
    wall.now += HOUR - 60
    async with embed(tmp_path) as client:
        await client.lease_keep_alive(renewed)
    wall.now += 59
    async with embed(tmp_path) as client, client.watch("token", start_revision=revision + 1) as watch:
        assert (await anext(watch)).key == b"token"
        assert (await client.lease_time_to_live(renewed)).TTL > HOUR - 100


@pytest.mark.slow
async def test_more_overdue_leases_than_fit_in_one_entry_are_gone_at_the_first_read(tmp_path, wall):
    async with embed(tmp_path) as client, trio.open_nursery() as nursery:

        async def put(first):
            for number in range(first, first + 60):
                await client.put(str(number), "", ttl=HOUR)

        for first in range(0, 1200, 60):
            nursery.start_soon(put, first)
    wall.now += 2 * HOUR
    async with embed(tmp_path) as client:
        assert (await client.get("", prefix=True)).count == 0


@pytest.mark.slow
async def test_a_clock_that_went_back_neither_extends_a_lease_nor_shortens_it_when_corrected(tmp_path, wall):
    await put_token(tmp_path)
    wall.now += 600
    assert await time_left(tmp_path) == 50
    right, wall.now = wall.now, 0.0
    assert await time_left(tmp_path) == 50
    wall.now = right + 600
    assert await time_left(tmp_path) == 40


@pytest.mark.slow
async def test_a_clock_that_went_back_during_the_run_does_not_shorten_a_lease(tmp_path, wall):
    async with embed(tmp_path) as client:
        await client.put("token", "t", ttl=HOUR)
        wall.now -= 2 * HOUR
    wall.now += 2 * HOUR
    assert await time_left(tmp_path) == 60


@pytest.mark.slow
@pytest.mark.parametrize("shared_run", [0, 1])
async def test_the_stopped_time_does_not_count_if_other_programs_may_hold_leases(tmp_path, wall, shared_run):
    settings = [{}, {}]
    settings[shared_run] = {"listen_client_urls": f"http://127.0.0.1:{free_ports(1)[0]}"}
    await put_token(tmp_path, **settings[0])
    wall.now += 2 * HOUR
    assert await time_left(tmp_path, **settings[1]) == 60


@pytest.mark.slow
async def test_the_stopped_time_does_not_count_in_a_cluster(tmp_path, wall):
    peers = {name: f"http://127.0.0.1:{port}" for name, port in zip("ab", free_ports(2), strict=True)}

    def start(name):
        return embed(tmp_path / name, name=name, initial_cluster=peers, wait_ready=False)

    async with start("a") as client, start("b"):
        await client.put("token", "t", ttl=HOUR)
    wall.now += 2 * HOUR
    async with start("a") as client, start("b"):
        assert await client.get_value("token") == b"t"


@pytest.mark.slow
async def test_a_renewal_before_a_crash_is_honored(tmp_path, wall):
    await put_token(tmp_path / "data")
    wall.now += HOUR - 60
    async with embed(tmp_path / "data") as client:
        await client.lease_keep_alive((await client.get("token")).kvs[0].lease)
        shutil.copytree(tmp_path / "data", tmp_path / "crashed")
    wall.now += 120
    assert await time_left(tmp_path / "crashed") == 60


@pytest.mark.slow
async def test_a_renewal_by_1_6_0_is_honored(tmp_path, wall):
    await put_token(tmp_path / "data")
    program = (
        "from trioetcd.embed.blocking import embed\n"
        "with embed('../data') as client: client.lease_keep_alive(client.get('token').kvs[0].lease)"
    )
    tree = extract_earlier_version(tmp_path / "old", "1.6.0")
    await trio.run_process([sys.executable, "-c", program], cwd=tree, stdin=subprocess.DEVNULL)
    wall.now += HOUR + 60
    assert await time_left(tmp_path / "data") == 60


@pytest.mark.slow
async def test_a_damaged_file_only_delays_the_expiry(tmp_path, wall, caplog):
    await put_token(tmp_path)
    content = bytearray((file := Layout(tmp_path).lease_deadlines).read_bytes())
    content[-8] ^= 1  # the exponent of the deadline
    file.write_bytes(content)
    assert await time_left(tmp_path) == 60
    assert "failed to read the leases' deadlines" in caplog.text
