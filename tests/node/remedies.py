"""Carries out the membership commands that error messages suggest, on in-memory members."""

import re
import shlex
from contextlib import asynccontextmanager
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import patch

import trio

from tests.harness.mistakes import failure_of, try_start
from trioetcd.api import messages as m
from trioetcd.cli.ctl import replace_member
from trioetcd.cli.ctl.settings import Settings
from trioetcd.log import null_logger
from trioetcd.startup.join.member import run_joining

WITNESS = "written before the remedy"
"""The key whose survival `assert_is_voter` checks, once `write_witness` has written it."""


async def error_of(member):
    """Start a member, and return the message with which it is refused or exits."""
    await try_start(member)
    with trio.fail_after(10):
        await member.wait_ended()
    return str(failure_of(member))


async def write_witness(cluster):
    await (await cluster.wait_leader()).client.put(WITNESS, "intact")
    await cluster.wait_converged()


async def assert_is_voter(cluster, member):
    """Check that the member votes, accepts writes, and has the same data as all other members."""
    await cluster.wait_for(lambda: member.id in member.parts.machine.applied.conf_state.voters, "the promotion")
    await member.client.put("written after the remedy", "value")
    await cluster.wait_converged()
    assert len((await member.client.member_list()).members) == len(cluster.running)
    assert await member.client.get_value(WITNESS) == b"intact"


def peer_url(member):
    return str(member.config.initial_advertise_peer_urls[0])


async def join(cluster, member, through, *, is_wiped=True):
    """Run `trioetcd join` with the member's flags and an empty directory, until the member is a voter."""

    @asynccontextmanager
    async def connect():
        yield through.client

    async def run(config, *, stop, task_status):
        member.config = config
        await member.start()
        task_status.started()
        await assert_is_voter(cluster, member)

    if is_wiped:
        member.wipe()
    target = SimpleNamespace(endpoints=[through.client_url], connect=connect)
    config = replace(member.config, initial_cluster_state="existing")
    options = {"log": null_logger(), "stop": trio.Event(), "task_status": trio.TASK_STATUS_IGNORED}
    await run_joining(target, config, is_new=True, run=run, **options)


def invocation_through(member):
    settings = Settings(
        endpoints=(member.client_url,),
        command_seconds=None,
        dial_seconds=2,
        write_out="simple",
        is_hex=False,
        credentials=None,
    )
    return SimpleNamespace(client=member.client, settings=settings)


async def run_replace(cluster, through, old, url, new=None):
    """Run `trioetcd member replace OLD URL`, and start `new` with its present flags once it has been added."""

    async def is_reachable(_, listed):
        return any(one.id == listed.ID for one in cluster.running)

    call = invocation_through(through)
    with patch.object(replace_member, "_is_reachable", is_reachable), trio.fail_after(120):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(replace_member.replace, call, old, [url])
            if new is not None:
                await cluster.wait_for(lambda: through.parts.machine.applied.conf_state.learners, "the new member")
                await new.start()


async def replace_as_advised(cluster, member, through, message):
    """Run the `member replace` command in a message, for a stopped member whose files have been moved aside."""
    ((name, url),) = re.findall(r"trioetcd member replace (\S+) ([^\s`]+)", message)
    name = member.name if name in ("MEMBER", "NAME") else name
    await run_replace(cluster, through, name, url.replace("PEER-URL", peer_url(member)), member)


def command_in(message, start):
    (command,) = re.findall(f"`(trioetcd {start} [^`]*)`", message)
    return shlex.split(command)


async def rejoin_as_advised(cluster, member, through, message):
    message = message.replace("PEER-URL", peer_url(member)).replace(" NAME ", f" {member.name} ")
    assert "move its data directory aside" in message
    member.wipe()
    if all(one.name != member.name for one in (await through.client.member_list()).members):
        add = command_in(message, "member add")
        request = m.MemberAddRequest(peerURLs=[add[add.index("--peer-urls") + 1]], isLearner="--learner" in add)
        await cluster._when_healthy(lambda: through.client.call(request))
    await run_replace(cluster, through, *command_in(message, "member replace")[3:5], member)
    await assert_is_voter(cluster, member)
