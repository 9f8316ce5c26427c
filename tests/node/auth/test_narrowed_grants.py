"""A grant that succeeds leaves exactly the requested access to its range."""

from itertools import product

import pytest

from tests.cli.virtual_commands import open_world
from tests.node.auth.auth_calls import ask
from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError
from trioetcd.testing.cluster import MemoryCluster

ACCESS = {m.PermissionType.READ: {"r"}, m.PermissionType.WRITE: {"w"}, m.PermissionType.READWRITE: {"r", "w"}}


def grant(role, kind, end=b"app0"):
    return m.AuthRoleGrantPermissionRequest(role, m.Permission(kind, b"app/", end))


@pytest.mark.parametrize("has_key", [False, True])
async def test_only_a_grant_that_would_leave_wider_access_is_refused(autojump_clock, has_key):
    async with MemoryCluster(1) as cluster:
        member = await cluster.wait_leader()
        for kinds in product(ACCESS, repeat=3):
            role, held = repr(kinds), set()
            await ask(member, m.AuthRoleAddRequest(role))
            if has_key:
                await ask(member, grant(role, m.PermissionType.READWRITE, end=b""))
            for kind in kinds:
                if has_key and held - ACCESS[kind]:
                    with pytest.raises(ApiError, match="revoke-permission"):
                        await ask(member, grant(role, kind))
                else:
                    await ask(member, grant(role, kind))
                    held = ACCESS[kind]
                listed = (await ask(member, m.AuthRoleGetRequest(role))).perm
                assert {access for one in listed if one.range_end for access in ACCESS[one.permType]} == held


async def test_a_member_that_lags_checks_the_current_grants(autojump_clock):
    async with MemoryCluster(3) as cluster:
        leader = await cluster.wait_leader()
        lagging = cluster.others(leader)[0]
        await ask(lagging, m.AuthRoleAddRequest("app"))
        lagging.disk_seconds = 0.5
        await ask(leader, grant("app", m.PermissionType.READ, end=b""))
        await ask(leader, grant("app", m.PermissionType.READWRITE))
        with pytest.raises(ApiError, match="revoke-permission"):
            await ask(lagging, grant("app", m.PermissionType.READ))


async def test_the_access_can_be_narrowed_after_a_revocation(autojump_clock):
    narrow = "role grant-permission app read app/ --prefix"
    async with open_world() as world:
        for line in ("add app", "grant-permission app read app/", "grant-permission app readwrite app/ --prefix"):
            await world.succeed(f"role {line}")
        refused = await world.run(narrow)
        assert (refused.exit_code, "role revoke-permission" in refused.stderr) == (1, True)
        await world.succeed("role revoke-permission app app/ --prefix")
        await world.succeed(narrow)
        listed = (await world.root.call(m.AuthRoleGetRequest("app"))).perm
        assert [one.permType for one in listed] == [m.PermissionType.READ] * 2
