"""The root role can be granted without being added."""

import pytest

from tests.cli.virtual_commands import open_world


@pytest.mark.parametrize("write_out", ["simple", "json"])
async def test_a_users_details_show_the_root_role_whether_or_not_it_was_added(autojump_clock, write_out):
    async with open_world() as world:
        line = f"user get root --detail -w {write_out}"
        added = await world.succeed(line)
        for step in ("auth disable", "role delete root", "user grant-role root root"):
            await world.succeed(step)
        assert await world.succeed(line) == added
        assert (await world.run("role get root")).exit_code == 1  # scripts add the role if this fails
