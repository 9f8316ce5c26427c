"""A command neither drops nor misreads the flags that select its data."""

import click
import pytest
import trio
from click.testing import CliRunner

from tests.cli.virtual_commands import open_world
from trioetcd.api.errors import Code
from trioetcd.cli import main
from trioetcd.cli.ctl.arguments import SELECTING, CtlCommand
from trioetcd.client import Client, Unavailable


def selecting_flags(command=main, path=()):
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            yield from selecting_flags(command.get_command(context, name), (*path, name))
    elif isinstance(command, CtlCommand):
        options = [param for param in command.params if isinstance(param, click.Option)]
        single = [option for option in options if not (option.is_flag or option.multiple)]
        yield from ((path, flag) for option in single for flag in option.opts if flag in SELECTING)


def test_a_second_value_is_refused_by_every_command():
    found = [*selecting_flags()]
    assert {flag for _, flag in found} == SELECTING
    for path, flag in found:
        result = CliRunner().invoke(main, [*path, flag, "1", f"{flag}=2"])
        assert (result.exit_code, f"{flag} takes one value" in result.stderr) == (1, True), (path, result.output)


@pytest.mark.parametrize("flag", ["--data-dir", "--name", "--config-file"])
def test_a_restore_is_not_prepared_for_only_the_last_of_two_members(flag):
    result = CliRunner().invoke(main, ["restore", __file__, f"{flag}=m1", f"{flag}=m2"])
    assert (result.exit_code, f"{flag} takes one value" in result.stderr) == (2, True)


async def test_the_same_value_or_a_setting_may_be_repeated(autojump_clock):
    async with open_world() as world:
        await world.root.put("k", "v")
        assert (
            await world.succeed("get k --rev 2 --rev=2 --consistency s --consistency l -w json -w simple") == "k\nv\n"
        )


def test_under_the_name_etcdctl_the_last_value_counts_with_a_warning():
    result = CliRunner().invoke(main, ["get", "--rev=1", "--rev=2", "--help"], prog_name="etcdctl")
    assert (result.exit_code, result.stderr) == (0, "Warning: ignored an earlier --rev\n")


@pytest.mark.parametrize("flags", ["", "--deletions", "-w json"])
@pytest.mark.parametrize("command", ["history", "backup log b"])
async def test_an_empty_list_for_a_folder_names_the_prefix_flag(autojump_clock, command, flags):
    async with open_world() as world:
        async with world.running("backup run b"):
            await trio.sleep(10)
            await world.root.put("app/k", "v")
            await world.root.delete("app/", prefix=True)
            await trio.sleep(10)
        result = await world.run(f"{command} app/ {flags}")
        assert (result.exit_code, result.stdout, result.stderr.endswith("add --prefix.\n")) == (0, "", True)
        for words in ("app/ --prefix", "app/k"):
            result = await world.run(f"{command} {words} {flags}")
            assert ("app/k" in result.stdout, result.stderr) == (True, "")


async def test_a_failed_status_call_is_named_by_the_health_check(autojump_clock, monkeypatch):
    async def fail(_client):
        raise Unavailable(Code.UNAVAILABLE, "no status")

    async with open_world() as world:
        monkeypatch.setattr(Client, "status", fail)
        result = await world.run("endpoint health")
        assert (result.exit_code, "Unable to fetch the status: no status" in result.output) == (1, True)
