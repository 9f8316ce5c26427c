"""Implements `trioetcd member replace`. The algorithm is in `startup/join/replace.py`."""

import re
import shlex
from functools import partial
from random import Random
from typing import Final
from urllib.parse import urlsplit

import click
import trio

from trioetcd.api import messages as m
from trioetcd.cli.ctl.command import Invocation, open_client
from trioetcd.cli.ctl.exits import Refusal, bad_arguments
from trioetcd.client import EtcdError, PermissionDenied, Unauthenticated
from trioetcd.client.transport.auth_session import STALE_TOKEN
from trioetcd.client.transport.failures import is_over_limit, persist
from trioetcd.net.tls.reasons import TlsFailure
from trioetcd.startup.join.membership import Added, ChangeRefused
from trioetcd.startup.join.replace import UnknownMember, replace_member
from trioetcd.util.terminal import escape_text

RESPONSE_SECONDS: Final = 3.0
"""The timeout after which the old member is considered down."""
_PLAIN_NAME: Final = re.compile(r"\w[\w.-]*", re.ASCII)


class _Progress:
    """Prints a line when it differs from the last one."""

    def __init__(self) -> None:
        self._last = ""

    def __call__(self, line: str) -> None:
        if line != self._last:
            click.echo(escape_text(line))
            self._last = line


async def replace(call: Invocation, old: str, peer_urls: list[str]) -> None:
    """Replace the member whose ID or name is `old`."""
    report = _Progress()
    try:
        await replace_member(
            call.client,
            old,
            peer_urls,
            is_running=partial(_is_reachable, call),
            request_start=lambda added, _leaving: report(_how_to_start(added)),
            report=report,
        )
    except UnknownMember as error:
        raise bad_arguments(_with_connection(call, str(error))) from error
    except ChangeRefused as error:
        raise Refusal(_with_connection(call, str(error))) from error


def _with_connection(call: Invocation, text: str) -> str:
    """Add the flags without which a command that `text` suggests could act on another cluster."""
    if "trioetcd member " not in text:
        return text
    example = call.settings.command_line("member", "list")
    return f"{text}\nGive such a command the same connection flags, as in: {example}"


def _how_to_start(added: Added) -> str:
    """Describe a plain start. Unlike `join`, it uses only peer connections, so the new host needs no user."""
    own = added.member
    name = urlsplit(own.peerURLs[0]).hostname or ""
    if not _PLAIN_NAME.fullmatch(name) or any(one.name == name for one in added.members):
        name = f"{own.ID:x}"
    labels = {own.ID: name}
    for one in added.members:  # the names of the others are only labels here, but must be distinct
        is_usable = _PLAIN_NAME.fullmatch(one.name) and one.name not in labels.values()
        labels.setdefault(one.ID, one.name if is_usable else f"{one.ID:x}")
    settings = {
        "name": name,
        "initial-advertise-peer-urls": ",".join(own.peerURLs),
        "initial-cluster": ",".join(f"{labels[one.ID]}={url}" for one in added.members for url in one.peerURLs),
        "initial-cluster-state": "existing",
    }
    flags = " ".join(f"--{flag} {shlex.quote(value)}" for flag, value in settings.items())
    lines = "".join(f"ETCD_{flag.upper().replace('-', '_')}={shlex.quote(value)}\n" for flag, value in settings.items())
    return (
        "start the new member on its host, unless it is already running. Give it an empty data directory, its own "
        "listen URLs, client URLs and certificates, and these flags:\n"
        f"  trioetcd serve {flags}\n"
        f"or add these lines to the end of its environment file:\n{lines}"
        "if it reuses the old member's address, the old start command also works with an empty data directory, "
        "provided that it uses `join`, or its --initial-cluster lists a running member. With --initial-cluster-state "
        "existing, it must list exactly the members above"
    )


async def _is_reachable(call: Invocation, member: m.Member) -> bool:
    """Each URL gets its own client, so that the retries at a closed one do not hide a rejection at another."""
    list_members = partial(call.client.call, m.MemberListRequest())
    cluster_id = _header_of(await persist(list_members, Random(0), repeatable=True)).cluster_id  # noqa: S311 # jitter
    running: dict[str, str] = {}  # the URLs at which the member counts as running, each with a note if that is unclear

    async def probe(url: str) -> None:
        # A login may be slow, and a learner refuses it. But any running member rejects an anonymous call promptly.
        anonymous = call.settings.without_login()
        can_log_in = call.settings != anonymous and not call.settings.exposes_login(url)
        for settings in (anonymous, call.settings) if can_log_in else (anonymous,):
            try:
                async with open_client(settings, [url]) as client:
                    header = _header_of(await client.status())
            except EtcdError as error:
                if not _is_rejection(error):
                    break
                running[url] = f"{member.name} counts as running, because {url} responds: {error.message}"
                continue
            if header.cluster_id != cluster_id:
                running.pop(url, None)
            else:  # another member may respond, as behind a load balancer
                running[url] = "" if header.member_id == member.ID else _unclear(member, url, header.member_id)
            break
        if url in running:
            nursery.cancel_scope.cancel()

    with trio.move_on_after(RESPONSE_SECONDS):
        async with trio.open_nursery() as nursery:
            for url in member.clientURLs:
                nursery.start_soon(probe, url)
    if running and all(running.values()):
        click.echo(escape_text(_with_connection(call, min(running.values()))))
    return bool(running)


def _header_of(response: m.MemberListResponse | m.StatusResponse) -> m.ResponseHeader:
    return response.header or m.ResponseHeader()


def _unclear(member: m.Member, url: str, other_id: int) -> str:
    return (
        f"{member.name} counts as running, although member {other_id:x} responds at {url}. If {member.name} is down, "
        f"run `trioetcd member remove {member.ID:x}` and `trioetcd member add NAME --learner --peer-urls NEW-URL`, and "
        "repeat this command"
    )


def _is_rejection(error: BaseException | None) -> bool:
    """Return whether a running server caused the error. Other errors may come from a proxy whose member is down."""
    if isinstance(error, EtcdError) and (is_over_limit(error) or error.message in STALE_TOKEN):
        return True
    while error is not None and not isinstance(error, TlsFailure | Unauthenticated | PermissionDenied):
        error = error.__cause__
    return error is not None
