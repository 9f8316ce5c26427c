"""Runs a member that adds itself as a learner, starts, and requests its own promotion."""

import ssl
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, replace
from typing import Final

import trio

from trioetcd.api import messages as m
from trioetcd.api.errors import ErrorKind
from trioetcd.client import Client, EtcdError, Tls, connect
from trioetcd.client.transport.endpoints import split_endpoints
from trioetcd.client.transport.failures import is_final
from trioetcd.config import InitialMember, MemberConfig, StartRefused, Url, parse_url
from trioetcd.config.advice import message_of
from trioetcd.log import Logger
from trioetcd.startup.join.membership import (
    RETRY_SECONDS,
    Added,
    ChangeRefused,
    add_learner,
    is_at,
    list_members,
    promote,
    remove,
)
from trioetcd.storage.vacancies import is_replacement
from trioetcd.util.stopping import until_stopped

_UNCONFIRMED_REMEDY: Final = (
    "; correct the endpoints or the login with which this member joins, and restart it. Until then, a voter works "
    "normally, but a learner is not promoted"
)
_REFUSED_SECONDS_MAX: Final = 60.0
"""A refusal lasts until an operator acts, and each attempt may cost the cluster a password check."""


@dataclass(frozen=True, kw_only=True)
class Cluster:
    """The client connection settings of the cluster to join."""

    endpoints: Sequence[str]
    credentials: tuple[str, str] | None
    tls: Tls | ssl.SSLContext | None
    login_hint: str
    """Tells the user how to pass credentials."""

    def connect(self) -> AbstractAsyncContextManager[Client]:
        return connect(self.endpoints, credentials=self.credentials, tls=self.tls)


async def run_joining(
    cluster: Cluster,
    config: MemberConfig,
    *,
    is_new: bool,
    run: Callable[..., Awaitable[None]],
    log: Logger,
    stop: trio.Event,
    task_status: trio.TaskStatus[object],
) -> None:
    """Add the member if it is new, then run it until it stops. Promotion happens in the background.

    The member runs as `run(config, stop=..., task_status=...)`.
    """
    added: Added | None = None
    if is_new:
        added = await _add_unless_stopped(cluster, config, stop, log)
        if added is None:
            return
        config = replace(config, initial_cluster=_initial_cluster(added, config), discovery=None)
    status = _Status(task_status)
    try:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_become_voter, cluster, config, status, log)
            await run(config, stop=stop, task_status=status)
            nursery.cancel_scope.cancel()
    except BaseException:
        if added is not None and added.is_own and not status.is_up.is_set():
            await _undo_add(cluster, added, log)
        raise


class _Status:
    """A task status that forwards `started` and also sets an event."""

    def __init__(self, outer: trio.TaskStatus[object]) -> None:
        self.is_up = trio.Event()
        self._outer = outer

    def started(self, value: object = None) -> None:
        self.is_up.set()
        self._outer.started(value)


async def _add_unless_stopped(cluster: Cluster, config: MemberConfig, stop: trio.Event, log: Logger) -> Added | None:
    added: Added | None = None
    try:
        urls, _ = split_endpoints(cluster.endpoints)  # without any password
    except ValueError as error:
        raise StartRefused(f"cannot join the cluster: {error}") from error
    log.info("requesting to join the cluster", endpoints=urls)
    async with until_stopped(stop):
        try:
            async with cluster.connect() as client:
                added = await _add(client, config, log)
        except ChangeRefused as refusal:
            raise StartRefused(message_of(refusal)) from refusal
        except (EtcdError, ValueError) as error:
            is_denied = str(error) in (ErrorKind.USER_EMPTY.message, ErrorKind.PERMISSION_DENIED.message)
            hint = f"; {cluster.login_hint}" if is_denied else ""
            where = ",".join(urls)
            raise StartRefused(f"the cluster at {where} did not accept this member: {error}{hint}") from error
    return added


async def _add(client: Client, config: MemberConfig, log: Logger) -> Added:
    members = await list_members(client, linearizable=False)  # there may be no quorum until this member starts
    own = {str(url) for url in config.initial_advertise_peer_urls}
    for one in members:
        if one.name == config.name and not is_at(one, own):
            raise ChangeRefused(f"--name={config.name} is already used by member {one.ID:x}; choose a different --name")
    others = [parse_url(url) for one in members for url in one.peerURLs if not is_at(one, own)]
    local = [url for url in config.initial_advertise_peer_urls if _is_local(url)]
    if local and not any(map(_is_local, others)):
        raise ChangeRefused(
            f"the other members cannot reach {local[0]}; set --initial-advertise-peer-urls and --listen-peer-urls to "
            "an address that they can reach"
        )
    former = next((one for one in members if is_at(one, own) and _is_former_self(one)), None)
    if config.auto_replace and former is not None:
        return Added(former, tuple(members))  # the member replaces it when it starts (`auto_replace.py`)
    added = await add_learner(client, sorted(own), log.info)
    log.info("this member was added to the cluster as a learner", member_id=f"{added.member.ID:x}")
    return added


def _is_local(url: Url) -> bool:
    """Return whether the URL leads to the host that dials it."""
    return url.is_loopback or url.is_unspecified


def _is_former_self(member: m.Member) -> bool:
    return bool(member.name) or is_replacement(member.ID)


def _initial_cluster(added: Added, config: MemberConfig) -> tuple[InitialMember, ...]:
    return tuple(
        InitialMember(config.name if one.ID == added.member.ID else f"{one.ID:x}", _urls(one)) for one in added.members
    )


def _urls(member: m.Member) -> tuple[Url, ...]:
    return tuple(map(parse_url, member.peerURLs))


async def _become_voter(cluster: Cluster, config: MemberConfig, status: _Status, log: Logger) -> None:
    """Promote this member if it is a learner. Errors are logged and retried while the member keeps running."""
    await status.is_up.wait()
    urls = {str(url) for url in config.initial_advertise_peer_urls}
    reported: set[str] = set()
    seconds = RETRY_SECONDS

    def report(line: str) -> None:
        if line not in reported:
            reported.add(line)
            log.info(line)

    while True:
        try:
            async with cluster.connect() as client:
                members = (await client.member_list()).members
                own = next((one for one in members if is_at(one, urls)), None)
                if own is not None and own.isLearner:
                    await promote(client, own.ID, report)
                    log.info("this member was promoted to voter", member_id=f"{own.ID:x}")
            return
        except (EtcdError, ChangeRefused, ValueError) as error:
            remedy = _UNCONFIRMED_REMEDY if is_final(error) else ""
            report(f"cannot confirm the promotion, retrying: {error}{remedy}")
            seconds = min(2 * seconds, _REFUSED_SECONDS_MAX) if is_final(error) else RETRY_SECONDS
        await trio.sleep(seconds)


async def _undo_add(cluster: Cluster, added: Added, log: Logger) -> None:
    """Remove a member that was added but failed to start, so that the cluster does not wait for it."""
    reasons, member_id = ["no response"], f"{added.member.ID:x}"
    with trio.move_on_after(5, shield=True):
        try:
            async with cluster.connect() as client:
                await remove(client, added.member.ID, reasons.append)
        except EtcdError as error:
            reasons.append(error.message)
        else:
            log.info("the member failed to start and was removed", member_id=member_id)
            return
    log.warning("the member failed to start and could not be removed", member_id=member_id, error=reasons[-1])
