"""etcd's v3 discovery protocol (`--discovery-endpoints`): new members register under a token in another cluster.

    /_etcd/registry/TOKEN/_config/size          the cluster size, written in advance by an operator
    /_etcd/registry/TOKEN/members/MEMBER-ID     NAME=URL,NAME=URL, written by each member

The first `size` members to register form the cluster.
"""

import shlex
from collections.abc import Mapping
from typing import Final

import trio

from trioetcd.client import Client, EtcdError, EventType, Tls, connect
from trioetcd.client.transport.endpoints import split_endpoints
from trioetcd.client.transport.tls import UnverifiedTls
from trioetcd.config import ConfigError, InitialMember, MemberConfig, StartRefused, parse_initial_cluster
from trioetcd.config.advice import advise, then
from trioetcd.config.discovery import KeyDiscovery
from trioetcd.log import Logger
from trioetcd.storage.members import compute_member_id
from trioetcd.util.delays import DoublingDelay

_PREFIX: Final = "/_etcd/registry"
RETRY_SECONDS_MAX: Final = 30.0

type Keys = Mapping[bytes, tuple[int, bytes]]
"""Maps each member's key to its create revision and value."""


async def join_registry(config: MemberConfig, discovery: KeyDiscovery, *, log: Logger) -> tuple[InitialMember, ...]:
    """Register this member and wait for the others. Raises `StartRefused` on a permanent error."""
    try:
        urls, in_urls = split_endpoints(discovery.endpoints)  # so that errors and logs show no password
    except ValueError as error:
        raise StartRefused(f"--discovery-endpoints: {error}") from error
    discovery = discovery._replace(endpoints=tuple(urls), credentials=discovery.credentials or in_urls)
    delay = DoublingDelay(1.0, RETRY_SECONDS_MAX)
    while True:
        seconds = delay.next_seconds()
        try:
            async with connect(
                discovery.endpoints,
                credentials=discovery.credentials,
                tls=_tls(discovery),
                dial_seconds=discovery.dial_seconds,
                retry_seconds=discovery.request_seconds,
            ) as client:
                return await _join(client, config, discovery, log)
        except ValueError as error:
            raise StartRefused(f"--discovery-endpoints={','.join(discovery.endpoints)}: {error}") from error
        except EtcdError as error:
            log.warning("discovery failed", endpoints=discovery.endpoints, error=error.message, retry_seconds=seconds)
        await trio.sleep(seconds)


async def _join(
    client: Client, config: MemberConfig, discovery: KeyDiscovery, log: Logger
) -> tuple[InitialMember, ...]:
    registry = f"{_PREFIX}/{discovery.token}"
    size = await _size(client, registry, discovery)
    urls = [str(url) for url in config.initial_advertise_peer_urls]
    own = f"{registry}/members/{compute_member_id(urls, discovery.token):x}".encode()
    found = await client.get(f"{registry}/members/", prefix=True)
    _refuse_full(own, {kv.key: (kv.create_revision, kv.value) for kv in found.kvs}, size, discovery)
    await client.put(own, ",".join(f"{config.name}={url}" for url in urls))
    found = await client.get(f"{registry}/members/", prefix=True)
    keys = {kv.key: (kv.create_revision, kv.value) for kv in found.kvs}
    assert found.header is not None, "every range response has a header"
    async with client.watch(f"{registry}/members/", prefix=True, start_revision=found.header.revision + 1) as watch:
        while len(keys) < size:
            log.info("waiting for members", discovery_token=discovery.token, size=size, found=len(keys))
            event = await anext(watch)
            if event.kv is not None and event.type is EventType.PUT:
                keys[event.kv.key] = (event.kv.create_revision, event.kv.value)
            else:  # members that start later will not see this registration either
                keys.pop(event.key, None)
    _refuse_full(own, keys, size, discovery)
    return _members(keys, size, discovery)


async def _size(client: Client, registry: str, discovery: KeyDiscovery) -> int:
    key = f"{registry}/_config/size"
    found = await client.get(key)
    text = found.kvs[0].value.decode("utf-8", "replace").strip() if found.kvs else ""
    if text.isascii() and text.isdigit() and int(text) > 0:
        return int(text)
    found_text = f"the key {key} is {text!r}" if text else f"there is no key {key}"
    raise StartRefused(
        f"--discovery-token={discovery.token}: {found_text}; set the cluster size with: "
        f"trioetcd put {shlex.quote(key)} SIZE {shlex.join(_client_flags(discovery))}"
    )


def _client_flags(discovery: KeyDiscovery) -> list[str]:
    """Return the flags with which a command connects as this member does. The command prompts for the password."""
    values = {
        "endpoints": ",".join(discovery.endpoints),
        "cacert": discovery.authorities,
        "cert": discovery.certificate,
        "key": discovery.key,
        "insecure-skip-tls-verify": None if discovery.verifies else "true",
        "user": discovery.credentials and discovery.credentials[0],
    }
    return [f"--{name}={value}" for name, value in values.items() if value]


def _refuse_full(own: bytes, keys: Keys, size: int, discovery: KeyDiscovery) -> None:
    if own not in _first(keys, size) and len(_first(keys, size)) == size:
        raise StartRefused(
            f"--discovery-token={discovery.token}: the cluster already has its {size} members; use trioetcd join "
            "without the --discovery-* flags to add this member, or a new token to create a new cluster"
        )


def _first(keys: Keys, size: int) -> list[bytes]:
    return sorted(keys, key=lambda key: keys[key][0])[:size]


def _members(keys: Keys, size: int, discovery: KeyDiscovery) -> tuple[InitialMember, ...]:
    text = ",".join(keys[key][1].decode("utf-8", "replace") for key in _first(keys, size))
    try:
        members = parse_initial_cluster(text)
    except ConfigError as error:
        raise StartRefused(f"--discovery-token={discovery.token}: invalid member registration: {error}") from error
    if len(members) != size:
        raise StartRefused(
            advise(
                f"--discovery-token={discovery.token}: {size} members registered under {len(members)} names ({text})",
                then("; ", "give each member a unique --name"),
                then(", and ", "use a new token"),
            )
        )
    return members


def _tls(discovery: KeyDiscovery) -> Tls | None:
    """As in etcd, any TLS flag also makes https the default for endpoints without a scheme."""
    ca, cert, key = discovery.authorities, discovery.certificate, discovery.key
    if not discovery.verifies:
        return UnverifiedTls(cert=cert, key=key)
    return Tls(ca=ca, cert=cert, key=key) if ca or cert else None
