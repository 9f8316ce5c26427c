"""Commands at an endpoint that is slow, frozen, a learner, or advertised without TLS."""

import pytest
import trio

from tests.cli.virtual_commands import OUTAGE_SECONDS, open_world
from tests.client.disturbances import DISTURBANCES
from trioetcd.api import messages as m


async def test_keep_alive_outlasts_a_slow_first_response(autojump_clock):
    async with open_world() as world:
        lease = await world.root.lease_grant(OUTAGE_SECONDS + 2)
        world.relay.arm(DISTURBANCES["late answer"], 1)  # after the login
        async with world.running(f"lease keep-alive {lease.ID:x} --endpoints=a:2379") as job:
            await trio.sleep(60)
            assert (world.relay.struck, job.result) == ("LeaseKeepAlive", None), job.stdout
        assert (await world.root.lease_time_to_live(lease.ID)).TTL > 0


@pytest.mark.parametrize("number", [1, 2])
async def test_keep_alive_leaves_a_frozen_member(autojump_clock, number):
    async with open_world() as world:
        lease = await world.root.lease_grant(5)
        world.relay.arm(DISTURBANCES["frozen"], number)
        async with world.running(f"lease keep-alive {lease.ID:x}") as job:
            await trio.sleep(30)
            assert (world.relay.struck, job.result) == ("LeaseKeepAlive", None), job.stdout
            await world.root.lease_revoke(lease.ID)
            result = await job.wait()
        assert (result.exit_code, result.output.splitlines()[-1]) == (0, f"lease {lease.ID:016x} expired or revoked.")


async def test_keep_alive_names_the_outage_that_ends_it(autojump_clock):
    async with open_world() as world:
        lease = await world.root.lease_grant(20)
        async with world.running(f"lease keep-alive {lease.ID:x}") as job:
            await trio.sleep(1)
            await world.etcd.kill(0)
            result = await job.wait()
        assert ("expired or revoked" in result.stdout, "cannot connect" in result.stderr) == (True, True)


async def test_scheduled_snapshots_of_a_learner_are_saved_unless_it_is_cut_off(autojump_clock):
    async with open_world() as world:
        await world.succeed("auth disable")
        await world.etcd.cluster.add_member(is_learner=True)
        async with world.running("snapshot save s --every=10s --command-timeout=5s --endpoints=b:2379 --user=") as job:
            for _ in range(2):
                await trio.sleep(5)
                await world.root.put("k")
                await trio.sleep(4.9)
            assert job.stdout.count("Snapshot saved") == 2
            await world.etcd.partition(1)
            await trio.sleep(40)
        assert job.stdout.count("Snapshot saved") == 3
        assert "may be cut off" in job.result.stderr


@pytest.mark.parametrize("flags", ["", "--every=1h"])
async def test_a_repeated_download_does_not_silently_use_a_member_that_is_cut_off(autojump_clock, flags):
    async with open_world(3) as world:
        await world.succeed("auth disable")
        await world.etcd.partition(1)
        await trio.sleep(15)
        await world.succeed("put latest v --endpoints=a:2379 --user=")
        world.relay.arm(DISTURBANCES["reset before"], 1)
        async with world.running(f"snapshot save s {flags} --command-timeout=1m --user=") as job:
            await trio.sleep(60)
        assert world.relay.struck == "Snapshot"
        [saved] = await trio.Path().glob("s*")
        assert b"latest" in await saved.read_bytes() or (not flags and "has no leader" in job.result.stderr)


async def test_a_stale_learner_does_not_replace_the_scheduled_snapshot_of_a_voter(autojump_clock):
    async def dial_only_learner(endpoint):
        if endpoint.host != "b":
            raise ConnectionRefusedError
        return await world.dial(endpoint)

    async with open_world() as world:
        await world.succeed("auth disable")
        await world.etcd.cluster.add_member(is_learner=True)
        await trio.sleep(5)
        await world.etcd.slow_disk(1, 100)
        await world.root.put("only at the voter")
        async with world.running("snapshot save s --every=10s --keep=1 --endpoints=a:2379,b:2379 --user=") as job:
            await trio.sleep(5)
            world.relay.dial = dial_only_learner
            await world.etcd.cut_connections()
            await trio.sleep(40)
        assert job.stdout.count("Snapshot saved") == 1, job.result.output


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("endpoint status --cluster", "would send the login without TLS"),
        ("endpoint health --cluster", "would send the login without TLS"),
        ("defrag --cluster", "would send the login without TLS"),
        ("top --once", "would send the login without TLS"),
        ("top --once --clients", "would send the login without TLS"),
        ("member replace m0 http://10.0.0.1:2380", "is still running"),
    ],
)
async def test_a_login_for_tls_endpoints_is_not_sent_to_an_advertised_url_without_tls(autojump_clock, line, expected):
    async def dial(endpoint):
        stream = await world.dial(endpoint)

        async def send_all(data, send_all=stream.send_all):
            in_clear.extend(b"" if endpoint.tls else data)
            await send_all(data)

        stream.send_all = send_all
        return stream

    async with open_world(wire="json") as world:
        in_clear, world.relay.dial = bytearray(), dial
        user, password = world.etcd.credentials
        token = (await world.root.call(m.AuthenticateRequest(name=user, password=password))).token
        for login in ("", f"--user= --auth-jwt-token={token}"):
            result = await world.run(f"{line} --endpoints=https://a:2379 {login}")
            assert (password.encode() in in_clear, b"authorization" in in_clear.lower()) == (False, False)
            assert expected in result.output


async def add_learner_with_auth(world):
    await world.succeed("auth disable")
    await world.etcd.cluster.add_member(is_learner=True)
    await world.succeed("auth enable")
    await trio.sleep(5)
    [learner] = [one for one in (await world.root.member_list()).members if one.isLearner]
    return learner


async def test_member_replace_keeps_a_running_learner_that_refuses_logins(autojump_clock):
    """After an interruption, the replacement may run as a learner with the old member's name and address."""
    async with open_world() as world:
        learner = await add_learner_with_auth(world)
        async with world.running(f"member replace {learner.name} {learner.peerURLs[0]}") as job:
            await trio.sleep(30)
        assert f"{learner.ID:x} is a voter" in job.result.output, job.result.output
        assert job.result.exit_code == 0


async def test_member_replace_removes_a_stopped_learner_although_auth_is_enabled(autojump_clock):
    async with open_world() as world:
        learner = await add_learner_with_auth(world)
        await world.etcd.kill(1)
        async with world.running(f"member replace {learner.name} {learner.peerURLs[0]}") as job:
            await trio.sleep(30)
        assert f"removed {learner.ID:x}" in job.result.output, job.result.output
