"""Compares the flags of a restarted member with the name and peer URLs that its cluster has registered."""

import shlex
from collections.abc import Sequence

from trioetcd.config import (
    MemberConfig,
    urls_overlap,
)
from trioetcd.config.member import DEFAULT_PEER_URL
from trioetcd.log import Logger
from trioetcd.storage.members import Member


def chosen_peer_urls(config: MemberConfig) -> tuple[str, ...]:
    """Return the advertised peer URLs, or none if they are the default. A restart often omits that flag."""
    urls = config.initial_advertise_peer_urls
    return () if urls == (DEFAULT_PEER_URL,) else tuple(map(str, urls))


def owner_of_flags(config: MemberConfig, member_id: int, members: Sequence[Member]) -> Member | None:
    """Return the other member that has both the configured name and a configured peer URL, if any."""
    own, urls = next((one for one in members if one.id == member_id), None), chosen_peer_urls(config)
    if own is None or own.name in ("", config.name):
        return None
    return next((one for one in members if one.name == config.name and urls_overlap(urls, one.peer_urls)), None)


def check_name(config: MemberConfig, own: Member, log: Logger) -> None:
    """Warn about a rename."""
    if own.name in ("", config.name):
        return
    log.warning(
        "renaming this member; if that is not intended, --name is wrong or --data-dir belongs to another member",
        member_id=f"{own.id:x}",
        stored_name=own.name,
        name=config.name,
    )


def check_peer_urls(config: MemberConfig, own: Member, log: Logger) -> None:
    """Warn if the cluster has registered none of the advertised peer URLs."""
    urls = chosen_peer_urls(config)
    if urls and not urls_overlap(urls, own.peer_urls):
        log.warning(
            "--initial-advertise-peer-urls differs from the peer URLs that other members connect to",
            registered=list(own.peer_urls),
            advertised=list(urls),
            remedy=f"if this member has moved, run `trioetcd member update {own.id:x} "
            f"{shlex.quote('--peer-urls=' + ','.join(urls))} --endpoints MEMBER-URL`",
        )


def has_moved(config: MemberConfig, members: Sequence[Member]) -> bool:
    """Return whether the flags give this member an address that no member had, as for a copy in a test."""
    urls = chosen_peer_urls(config)
    return bool(urls) and not any(urls_overlap(urls, one.peer_urls) for one in members)
