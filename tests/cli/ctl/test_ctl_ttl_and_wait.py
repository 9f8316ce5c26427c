"""`put --ttl` and `lock --wait`, on virtual time."""

import pytest
import trio

from tests.cli.virtual_commands import open_world
from tests.client.disturbances import DISTURBANCES
from trioetcd.api.errors import ErrorKind
from trioetcd.client import EtcdError
from trioetcd.client.blocks import background
from trioetcd.client.transport.channel import Channel


async def leases(world):
    return [one.ID for one in (await world.root.leases()).leases]


async def test_a_key_with_a_ttl_expires(autojump_clock):
    async with open_world() as world:
        assert await world.succeed("put k old") == "OK\n"
        assert await world.succeed("put k --ttl 20 --prev-kv", "new") == "OK\nk\nold\n"
        await trio.sleep(15)
        await world.succeed("put k --ttl 20 --ignore-value")
        await trio.sleep(15)
        assert await world.root.get_value("k") == b"new"
        await trio.sleep(10)
        assert (await world.root.get_value("k"), await leases(world)) == (None, [])


@pytest.mark.parametrize(
    ("line", "code", "message"),
    [
        ("put k v --ttl 0", 1, '"--ttl"'),
        ("put k v --ttl -1", 1, '"--ttl"'),
        ("put k v --ttl 1500ms", 1, "whole number of seconds"),
        ("put k v --ttl 1d", 1, "such as 600 or 10m"),
        ("put k v --ttl 9 --lease 1f", 128, "--lease"),
        ("put k v --ttl 9 --lease 0", 128, "--lease"),
        ("put k v --ttl 9 --ignore-lease", 128, "--ignore-lease"),
        ("put k --ttl 9", 128, "needs 1 argument"),
        ("put k --ttl 900 --ignore-value", 1, "key not found"),
        ("put '' v --ttl 900", 1, "key is not provided"),
        ("put k v --ttl 900 --user=u:p", 1, "permission denied"),
    ],
)
async def test_a_refused_put_leaves_no_lease(autojump_clock, line, code, message):
    async with open_world() as world:
        await world.succeed("user add u:p")
        result = await world.run(line)
        assert (result.exit_code, message in result.stderr) == (code, True), result.output
        assert (await world.root.get_value("k"), await leases(world)) == (None, [])


@pytest.mark.parametrize(("ttl", "seconds"), [("10s", 10), ("1.1h", 3960)])
async def test_a_ttl_may_be_a_duration(autojump_clock, ttl, seconds):
    async with open_world() as world:
        await world.succeed(f"put k v --ttl {ttl}")
        async with world.running(f"lock l --ttl {ttl}"):
            await trio.sleep(1)
            granted = [(await world.root.lease_time_to_live(one)).grantedTTL for one in await leases(world)]
    assert granted == [seconds, seconds]


async def test_a_transaction_takes_a_lease_instead_of_a_ttl(autojump_clock):
    async with open_world() as world:
        result = await world.run("txn", "\nput k v --ttl 9\n\n\n")
        assert (result.exit_code, "use --lease" in result.stderr, await world.root.get_value("k")) == (3, True, None)
        lease = (await world.root.lease_grant(9)).ID
        await world.succeed("txn", f"\nput k v --lease {lease:x}\n\n\n")


@pytest.mark.parametrize("kind", ["reset after", "late answer"])
async def test_a_put_whose_response_is_lost_keeps_its_key_until_the_ttl_ends(autojump_clock, kind):
    async with open_world() as world:
        world.relay.arm(DISTURBANCES[kind], 2)
        assert ((await world.run("put k v --ttl 60")).exit_code, world.relay.struck) == (1, "Put")
        await world.relay.settle()
        assert await world.root.get_value("k") == b"v"
        await trio.sleep(65)
        assert await world.root.get_value("k") is None


async def test_a_put_that_exceeds_the_quota_keeps_its_key(autojump_clock, monkeypatch):
    """etcd applies the write that fills the database, and then reports the error."""

    async def call(self, request, response_type, original=Channel.call, **options):
        response = await original(self, request, response_type, **options)
        if hasattr(request, "ignore_lease"):
            raise EtcdError(*ErrorKind.NO_SPACE.value)
        return response

    async with open_world() as world:
        monkeypatch.setattr(Channel, "call", call)
        assert "space exceeded" in (await world.run("put k v --ttl 60")).stderr
        assert await world.root.get_value("k") == b"v"


@pytest.mark.parametrize(("wait", "seconds"), [("0", 0), ("1m", 60), ("30", 30)])
async def test_lock_gives_up_without_a_trace(autojump_clock, wait, seconds):
    async with open_world() as world, world.root.lock("l") as held:
        started = trio.current_time()
        result = await world.run(f"lock --wait {wait} l touch ran")
        assert (result.exit_code, result.stdout, "held by another client" in result.stderr) == (75, "", True)
        assert trio.current_time() - started == pytest.approx(seconds, abs=1)
        assert [one.key for one in (await world.root.get("l/", prefix=True)).kvs] == [held.key]
        assert (len(await leases(world)), await trio.Path("ran").exists()) == (1, False)


@pytest.mark.parametrize(("wait", "held_seconds"), [("0", 0), ("20s", 10)])
async def test_the_wait_does_not_limit_how_long_the_lock_is_held(autojump_clock, wait, held_seconds):
    async def hold(task_status):
        async with world.root.lock("l"):
            task_status.started()
            await trio.sleep(held_seconds)

    async with open_world() as world, background() as nursery:
        await nursery.start(hold)
        await trio.sleep(1)
        async with world.running(f"lock l --wait {wait}") as job:
            await trio.sleep(60)
            assert (job.result, job.stdout[:2], len(await leases(world))) == (None, "l/", 1)


async def test_an_outage_is_not_reported_as_a_held_lock(autojump_clock):
    async with open_world() as world:
        await world.etcd.kill(0)
        assert (await world.run("lock --wait 0 l touch ran")).exit_code == 1
