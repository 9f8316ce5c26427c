"""A member that only its host program uses counts the time for which it was stopped toward every TTL."""

import errno
import shutil
import signal
import subprocess
import sys
import threading
import time
from contextlib import asynccontextmanager
from dataclasses import replace
from types import SimpleNamespace

import pytest
import trio

from tests.client.flavors import FLAVORS
from tests.compatibility.frozen.archive import HOLDERS, thaw
from tests.embed.flavors import EMBED
from tests.harness.releases import PREVIOUS, extract_earlier_version
from tests.harness.servers import free_ports
from tests.process.stored_data import embedding
from trioetcd.client import Unavailable
from trioetcd.config.layout import Layout
from trioetcd.embed import embed, member
from trioetcd.node.leases import stopped_time
from trioetcd.storage.disk.filesystem import OsFile, OsFileSystem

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


async def test_a_clock_that_went_back_neither_extends_a_lease_nor_shortens_it_when_corrected(tmp_path, wall):
    await put_token(tmp_path)
    wall.now += 600
    assert await time_left(tmp_path) == 50
    right, wall.now = wall.now, 0.0
    assert await time_left(tmp_path) == 50
    wall.now = right + 600
    assert await time_left(tmp_path) == 40


async def test_a_clock_that_went_back_during_the_run_does_not_shorten_a_lease(tmp_path, wall):
    async with embed(tmp_path) as client:
        await client.put("token", "t", ttl=HOUR)
        wall.now -= 2 * HOUR
    wall.now += 2 * HOUR
    assert await time_left(tmp_path) == 60


@pytest.mark.parametrize("shared_run", [0, 1])
async def test_the_stopped_time_does_not_count_if_other_programs_may_hold_leases(tmp_path, wall, shared_run):
    settings = [{}, {}]
    settings[shared_run] = {"listen_client_urls": f"http://127.0.0.1:{free_ports(1)[0]}"}
    await put_token(tmp_path, **settings[0])
    wall.now += 2 * HOUR
    assert await time_left(tmp_path, **settings[1]) == 60


async def test_the_stopped_time_does_not_count_in_a_cluster(tmp_path, wall):
    peers = {name: f"http://127.0.0.1:{port}" for name, port in zip("ab", free_ports(2), strict=True)}

    def start(name):
        return embed(tmp_path / name, name=name, initial_cluster=peers, wait_ready=False)

    async with start("a") as client, start("b"):
        await client.put("token", "t", ttl=HOUR)
    wall.now += 2 * HOUR
    async with start("a") as client, start("b"):
        assert await client.get_value("token") == b"t"


async def test_a_renewal_before_a_crash_is_honored(tmp_path, wall):
    await put_token(tmp_path / "data")
    wall.now += HOUR - 60
    async with embed(tmp_path / "data") as client:
        await client.lease_keep_alive((await client.get("token")).kvs[0].lease)
        shutil.copytree(tmp_path / "data", tmp_path / "crashed")
    wall.now += 120
    assert await time_left(tmp_path / "crashed") == 59  # with the margin


@pytest.mark.process
async def test_a_host_that_sigterm_ends_serves_no_expired_key_in_its_next_run(tmp_path, wall):
    program = (
        "import signal, sys\n"
        "from trioetcd.embed.blocking import embed\n"
        "with embed(sys.argv[1]) as client:\n"
        f"    client.put('long', '', ttl={3 * HOUR})\n"
        "    with client.lock('lock'):\n"
        f"        client.put('token', '', ttl={HOUR})\n"
        "        signal.raise_signal(signal.SIGTERM)"
    )
    ended = await trio.run_process([sys.executable, "-c", program, tmp_path], check=False)
    assert ended.returncode == -signal.SIGTERM
    wall.now = time.time() + 2 * HOUR
    async with embed(tmp_path) as client:
        assert [pair.key for pair in (await client.get("", prefix=True)).kvs] == [b"long"]


@asynccontextmanager
async def crashing(folder):
    """Run a member, and leave its files as they are when the block ends."""
    async with embed(folder) as client:
        yield client
        shutil.copytree(folder, copy := folder.with_name("copy"))
    shutil.rmtree(folder)
    copy.rename(folder)


async def test_the_time_counts_across_several_crashes(tmp_path, wall):
    async with crashing(data := tmp_path / "data") as client:
        await client.put("token", "t", ttl=HOUR)
    for _ in range(2):
        wall.now += 600
        async with crashing(data):
            pass
    assert await time_left(data) == 40


@pytest.mark.parametrize("appended_min", [0, 1000])
async def test_a_reused_id_keeps_its_longer_ttl_after_a_crash(tmp_path, wall, monkeypatch, appended_min):
    monkeypatch.setattr(stopped_time, "_APPENDED_MIN", appended_min)
    async with crashing(data := tmp_path / "data") as client:
        await client.lease_revoke(await client.lease_grant(60, lease_id=7))
        await client.put("token", "t", lease=await client.lease_grant(HOUR, lease_id=7))
    wall.now += 600
    assert await time_left(data) == 50


async def test_concurrent_renewals_are_all_recorded_in_a_file_that_stays_small(tmp_path, wall, monkeypatch):
    async def renew(lease):
        for _ in range(20):
            wall.now += 10
            await client.lease_keep_alive(lease)

    monkeypatch.setattr(stopped_time, "_APPENDED_MIN", 0)
    monkeypatch.setattr(stopped_time, "_CLOCK_SECONDS", HOUR)  # so that only the size causes a rewrite
    async with crashing(data := tmp_path / "data") as client:
        leases = [(await client.lease_grant(HOUR)).ID for _ in range(10)]
        async with trio.open_nursery() as nursery:
            for lease in leases:
                nursery.start_soon(renew, lease)
        wall.now += 100
        for lease in leases:
            await client.lease_keep_alive(lease)
    assert Layout(data).lease_deadlines.stat().st_size < 2000  # 60 timers
    wall.now += 600
    async with embed(data) as client:
        assert {round((await client.lease_time_to_live(one)).TTL / 60) for one in leases} == {51}  # with the margin


async def test_a_clock_that_is_set_during_a_run_that_crashes_does_not_shorten_a_lease(tmp_path, wall):
    right, wall.now = wall.now, 0.0
    async with crashing(data := tmp_path / "data") as client:
        await client.put("token", "t", ttl=HOUR)
        wall.now, before = right, (file := Layout(data).lease_deadlines).read_bytes()
        while file.read_bytes() == before:  # noqa: ASYNC110 # only the file shows it
            await trio.sleep(0.1)
    assert await time_left(data) == 60


@pytest.mark.parametrize("may_delete", [True, False])
async def test_a_renewal_that_cannot_be_recorded_is_honored_or_refused(tmp_path, wall, monkeypatch, caplog, may_delete):
    def fail(*_):
        raise OSError(errno.ENOSPC, "No space left on device")

    await put_token(data := tmp_path / "data")
    wall.now += HOUR - 60
    async with crashing(data) as client:
        lease = (await client.get("token")).kvs[0].lease
        with monkeypatch.context() as patch:
            patch.setattr(stopped_time, "_encode", fail)
            if may_delete:
                await client.lease_keep_alive(lease)
            else:
                patch.setattr(OsFileSystem, "unlink", fail)
                with pytest.raises(Unavailable, match="cannot delete outdated lease deadlines"):
                    await client.lease_keep_alive(lease)
    assert "failed to save the leases' deadlines" in caplog.text
    if may_delete:
        wall.now += 120
        assert await time_left(data) == 60


async def test_a_record_that_is_cut_off_only_delays_the_expiry(tmp_path, wall, caplog):
    async with crashing(data := tmp_path / "data") as client:
        await client.put("token", "t", lease=(lease := await client.lease_grant(HOUR)))
        await client.lease_keep_alive(lease)
    (file := Layout(data).lease_deadlines).write_bytes(file.read_bytes()[:-1])
    wall.now += 2 * HOUR
    assert await time_left(data) == 60
    assert "failed to read the leases' deadlines" in caplog.text


async def test_a_session_is_renewed_while_the_disk_stalls_and_a_crash_honors_that(tmp_path, wall, monkeypatch):
    resumed = threading.Event()
    async with embed(tmp_path / "data") as client:
        await client.put("token", "t", lease=(lease := await client.lease_grant(HOUR)))
        await client.lease_keep_alive(lease)
        shutil.copytree(tmp_path / "data", tmp_path / "crashed")
        monkeypatch.setattr(OsFile, "sync", lambda _: resumed.wait())
        try:
            for _ in range(5):
                wall.now += 10
                assert (await client.lease_keep_alive(lease)).TTL == HOUR
        finally:
            resumed.set()
    wall.now += HOUR - 1
    assert await time_left(tmp_path / "crashed") == 0


async def test_a_run_that_ends_before_it_serves_keeps_the_deadlines(tmp_path, wall, monkeypatch):
    async def never_resume(self):
        while self._lessor.term is None:
            await self._applier.wait_applied(self._applier.applied_index + 1)
        elected.set()
        await trio.sleep_forever()

    await put_token(tmp_path)
    elected = trio.Event()
    with monkeypatch.context() as patch:
        patch.setattr(stopped_time.StoppedTime, "resume", never_resume)
        async with embed(tmp_path, wait_ready=False):
            await elected.wait()
    wall.now += 600
    assert await time_left(tmp_path) == 50


@pytest.mark.parametrize("release", HOLDERS["embedded_deadline"])
async def test_the_deadlines_that_an_earlier_release_saved_count(tmp_path, wall, release):
    wall.now = thaw(release, "embedded_deadline", tmp_path).expected + 600
    assert await time_left(tmp_path) == 50


@pytest.mark.parametrize(("run", "minutes"), [(embed, 58), (crashing, 59)])  # a crash leaves the renewal's margin
async def test_rolling_back_honors_a_renewal(tmp_path, wall, monkeypatch, run, minutes):
    monkeypatch.setattr(stopped_time, "_CLOCK_SECONDS", HOUR)  # so that the renewal is appended
    await put_token(tmp_path / "data")
    async with run(tmp_path / "data") as client:
        wall.now += HOUR - 60
        await client.lease_keep_alive((await client.get("token")).kvs[0].lease)
    left = "client.lease_time_to_live(client.get('token').kvs[0].lease).TTL"
    command = [*embedding(f"assert round({left} / 60) == {minutes}", now=wall.now + 120), tmp_path / "data"]
    await trio.run_process(command, cwd=extract_earlier_version(tmp_path / "old", PREVIOUS), stdin=subprocess.DEVNULL)


async def test_a_renewal_by_1_6_0_is_honored(tmp_path, wall):
    wall.now = thaw("1.6.0", "embedded_renewal", tmp_path).expected + HOUR + 60
    assert await time_left(tmp_path) == 60


async def test_a_damaged_file_only_delays_the_expiry(tmp_path, wall, caplog):
    await put_token(tmp_path)
    content = bytearray((file := Layout(tmp_path).lease_deadlines).read_bytes())
    content[-8] ^= 1  # the exponent of the deadline
    file.write_bytes(content)
    assert await time_left(tmp_path) == 60
    assert "failed to read the leases' deadlines" in caplog.text
