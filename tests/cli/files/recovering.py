"""Runs the offline commands, and follows the advice of `recover`."""

import re
import shlex
import shutil
from dataclasses import replace
from pathlib import Path

from click.testing import CliRunner

from tests.node.remedies import assert_is_voter
from trioetcd.cli import main


def run(*args):
    return CliRunner().invoke(main, [*map(str, args)]).output


def remove_mark_as_documented(member):
    page = (Path(__file__).parents[3] / "docs/TROUBLESHOOTING.md").read_text()
    (command,) = re.findall(r"### Removing a wrong mark\n.*?```sh\n(.*?)```", page, re.DOTALL)
    program, path = shlex.split(command.replace("$DATA_DIR", str(member.config.data_dir)))
    assert program == "rm"
    Path(path).unlink()


async def snapshot_volume(member):
    """Copy the directory of a member, and return a function that puts the copy back once the member is down."""
    directory = member.config.data_dir
    await member.stop()
    copy = shutil.copytree(directory, directory.with_suffix(".snapshot"))
    await member.start()

    def roll_back():
        shutil.rmtree(directory)
        copy.rename(directory)

    return roll_back


async def start_forced(cluster, advice):
    """Start the member that the advice names, with the flags that it gives."""
    ((directory, flag),) = (
        shlex.split(line, comments=True)[3:5] for line in advice.splitlines() if "trioetcd serve" in line
    )
    (member,) = (
        one for one in cluster.members if one.config.data_dir.exists() and one.config.data_dir.samefile(directory)
    )
    member.config = replace(member.config, force_new_cluster=flag == "--force-new-cluster")
    await member.start()
    await assert_is_voter(cluster, member)
    return member
