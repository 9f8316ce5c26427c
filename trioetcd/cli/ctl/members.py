"""The `member` and `move-leader` commands."""

import re

import click
import trio

from trioetcd.api import messages as m
from trioetcd.cli.ctl.arguments import command
from trioetcd.cli.ctl.command import Invocation, connected, unbounded
from trioetcd.cli.ctl.exits import bad_arguments
from trioetcd.cli.ctl.keys import CONSISTENCIES
from trioetcd.cli.ctl.member_ids import member_id
from trioetcd.cli.ctl.replace_member import replace
from trioetcd.cli.ctl.settings import CtlGroup
from trioetcd.client import Client, EtcdError


@click.group(cls=CtlGroup)
def member() -> None:
    """Manage cluster membership."""


def _urls(text: str) -> list[str]:
    if not text:
        raise bad_arguments("member peer urls not provided")
    return text.split(",")


@member.command(needs="member name not provided")
@click.argument("name")
@click.argument("more", nargs=-1)
@click.option("--peer-urls", default="", help="Comma-separated peer URLs of the new member.")
@click.option("--learner", is_flag=True, help="Add the member as a non-voting learner.")
@connected
async def add(call: Invocation, name: str, more: tuple[str, ...], peer_urls: str, *, learner: bool) -> None:
    """Add the member NAME, and print how to start it."""
    if more:
        suggestion = "".join(
            f", did you mean --peer-urls={text}" for text in (name, *more) if text.lower().startswith("http")
        )
        raise bad_arguments(f"too many arguments{suggestion}")
    added = await call.client.call(m.MemberAddRequest(peerURLs=_urls(peer_urls), isLearner=learner))
    call.display.show(added)
    if call.display.is_simple:
        new = added.member.ID if added.member is not None else 0
        labels = {new: name}
        for one in added.members:  # `serve` needs distinct names, but a member has none until it starts
            labels.setdefault(one.ID, one.name if one.name not in ("", *labels.values()) else f"{one.ID:x}")
        named = [(labels[one.ID], url) for one in added.members for url in one.peerURLs]
        variables = {
            "ETCD_NAME": name,
            "ETCD_INITIAL_CLUSTER": ",".join(f"{who}={url}" for who, url in named),
            "ETCD_INITIAL_ADVERTISE_PEER_URLS": peer_urls,
            "ETCD_INITIAL_CLUSTER_STATE": "existing",
        }
        call.display.lines(["", *(f"{variable}={_double_quoted(value)}" for variable, value in variables.items())])


def _double_quoted(text: str) -> str:
    """Quote for a shell, because scripts source this output and member names are untrusted."""
    return '"' + re.sub(r'[\\"$`]', r"\\\g<0>", text) + '"'


@member.command(needs="member ID is not provided")
@click.argument("member_text", metavar="MEMBER")
@connected
async def remove(call: Invocation, member_text: str) -> None:
    """Remove MEMBER (hexadecimal)."""
    async with member_id(call, member_text) as number:
        call.display.show(await call.client.call(m.MemberRemoveRequest(ID=number)), member=number)


@member.command(needs="member ID is not provided")
@click.argument("member_text", metavar="MEMBER")
@click.option("--peer-urls", default="", help="New peer URLs, separated by commas.")
@connected
async def update(call: Invocation, member_text: str, peer_urls: str) -> None:
    """Change the peer URLs of MEMBER (hexadecimal)."""
    async with member_id(call, member_text) as number:
        request = m.MemberUpdateRequest(ID=number, peerURLs=_urls(peer_urls))
        call.display.show(await call.client.call(request), member=number)


@member.command("replace")
@click.argument("old")
@click.argument("peer_urls", metavar="NEW-URL")
@unbounded
async def replace_member(call: Invocation, old: str, peer_urls: str) -> None:
    """Replace the member OLD with a new one at NEW-URL.

    OLD is a member ID or name, and NEW-URL is the new member's peer URL. This prints the command that starts the new
    member, then waits for it to catch up. It is safe to interrupt and run again.
    """
    await replace(call, old, _urls(peer_urls))


@member.command(needs="member ID is not provided")
@click.argument("member_text", metavar="MEMBER")
@connected
async def promote(call: Invocation, member_text: str) -> None:
    """Promote the learner MEMBER (hexadecimal) to a voter."""
    async with member_id(call, member_text) as number:
        call.display.show(await call.client.call(m.MemberPromoteRequest(ID=number)), member=number)


@member.command("list", ignores_more=True)
@click.option("--consistency", type=CONSISTENCIES, default="l", help="Linearizable (l) or serializable (s).")
@connected
async def list_members(call: Invocation, consistency: str) -> None:
    """List the cluster's members."""
    call.display.show(await call.client.member_list(linearizable=consistency == "l"))


@command("move-leader", needs="move-leader command needs 1 argument")
@click.argument("member_text", metavar="MEMBER")
@connected
async def move_leader(call: Invocation, member_text: str) -> None:
    """Transfer leadership to MEMBER (hexadecimal). --endpoints must include the current leader."""
    async with member_id(call, member_text) as target:
        endpoint, leader = await _find_leader(call)
        async with call.at(endpoint) as client:
            call.display.show(await client.call(m.MoveLeaderRequest(targetID=target)), leader=leader, target=target)


async def _find_leader(call: Invocation) -> tuple[str, int]:
    """Return the leader's endpoint and ID. The queries are concurrent, so an endpoint that is down costs no time."""
    endpoints = call.settings.endpoints
    leaders: list[tuple[str, int]] = []
    errors: list[EtcdError] = []

    async def query(endpoint: str) -> None:
        try:
            status = await call.query(endpoint, Client.status, seconds=None)
        except EtcdError as error:
            errors.append(error)
            return
        if status.header is not None and status.header.member_id == status.leader:
            leaders.append((endpoint, status.leader))
            nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        for endpoint in endpoints:
            nursery.start_soon(query, endpoint)
    if leaders:
        return leaders[0]
    raise errors[0] if errors else bad_arguments(f"no leader endpoint given at [{' '.join(endpoints)}]")
