r"""Proxy registration. MemberList returns proxies, so that clients that sync their endpoints do not bypass them.

Without a prefix, only this proxy is listed. With one, each proxy maintains a leased key in etcd's format:

    PREFIX/ADDRESS    {"Op": 0, "Addr": ADDRESS, "Metadata": "{\"name\": HOST}"}
"""

import json
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

import trio

from trioetcd.api import messages as m
from trioetcd.client import EtcdError
from trioetcd.log import Logger
from trioetcd.node.calls import CallContext
from trioetcd.tools.proxy.upstream import Upstream

_RETRY_SECONDS: Final = 1.0


class ProxyAddress(NamedTuple):
    """A proxy's host name and advertised address."""

    host: str
    address: str


class Registry:
    """Registers this proxy and lists all of them. A dead proxy stays listed for up to `lease_seconds`."""

    def __init__(self, *, upstream: Upstream, own: ProxyAddress, prefix: str, lease_seconds: int, log: Logger) -> None:
        self._upstream = upstream
        self._own = own
        self._prefix = prefix
        self._lease_seconds = lease_seconds
        self._log = log

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Maintain the registration until cancelled. Without a prefix, return immediately."""
        task_status.started()
        if not self._prefix:
            return
        key = f"{self._prefix}/{self._own.address}"
        metadata = json.dumps({"name": self._own.host})
        value = json.dumps({"Op": 0, "Addr": self._own.address, "Metadata": metadata})
        while True:
            try:
                async with self._upstream.client.register(key, value, ttl=self._lease_seconds):
                    self._log.info("registered this proxy", key=key, lease_seconds=self._lease_seconds)
                    await trio.sleep_forever()
            except EtcdError as error:  # not fatal: the proxy can still serve clients
                self._log.warning("failed to register this proxy", key=key, error=error.message)
            await trio.sleep(_RETRY_SECONDS)

    async def list_members(self, _: m.MemberListRequest, __: CallContext) -> m.MemberListResponse:
        """List the registered proxies, or only this one if none are registered."""
        places = await self._registered() if self._prefix else ()
        members = [m.Member(name=host, clientURLs=[address]) for host, address in places or (self._own,)]
        return m.MemberListResponse(header=self._upstream.header, members=members)

    async def _registered(self) -> Sequence[ProxyAddress]:
        try:
            found = await self._upstream.client.get(f"{self._prefix}/", prefix=True)
        except EtcdError as error:
            self._log.warning("failed to list the registered proxies", error=error.message)
            return ()
        return [place for pair in found.kvs if (place := _address_of(pair.value)) is not None]


def _address_of(value: bytes) -> ProxyAddress | None:
    """Parse a registration; return None if it is malformed."""
    try:
        record: Any = json.loads(value)
        metadata = json.loads(record.get("Metadata") or "{}")
        return ProxyAddress(str(metadata.get("name", "")), str(record["Addr"]))
    except ValueError, KeyError, TypeError, AttributeError:
        return None
