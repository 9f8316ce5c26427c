"""Leases through etcd's real gRPC proxy, and through ours in front of that one.

The `etcd-proxy` setup in tests/setups runs every operation and command through etcd's proxy alone.
"""

import re
import sys
from collections import Counter
from contextlib import closing

import pytest
import trio

from tests.client.operation_cases import OPERATIONS
from tests.harness.proxies import proxy_for
from tests.harness.servers import command_of, http_connection, lone_member, running
from trioetcd.client import LeaseNotFound, connect

pytestmark = pytest.mark.process

TTL = 5


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    member = lone_member("trioetcd", tmp_path_factory.mktemp("proxies"), extra=["--unsafe-no-fsync"])
    theirs = proxy_for(member, command_of("newest-etcd"), "theirs")
    ours = proxy_for(theirs, [sys.executable, "-m", "trioetcd"], "ours")
    with running(member), running(theirs), running(ours):
        yield {"member": member, "theirs": theirs, "ours": ours}


def client_of(server):
    return connect(server.client_url, transport="grpc", dial_seconds=30)


def renewal_counts(member):
    """Return a member's renewed leases, and its finished keep-alive streams by status."""
    with closing(http_connection(member.address, tls=None, seconds_max=30)) as connection:
        connection.request("GET", "/metrics")
        page = connection.getresponse().read().decode()
    (renewed,) = re.findall(r"(?m)^etcd_debugging_lease_renewed_total (.*)", page)
    streams = re.findall(r'(?m)^grpc_server_handled_total{grpc_code="(\w+)",grpc_method="LeaseKeepAlive".* (.*)', page)
    return Counter({name: int(float(count)) for name, count in [("renewed", renewed), *streams]})


async def test_a_lock_outlives_three_ttls(servers):
    async def hold(front):
        async with client_of(servers[front]) as client, client.lock(front, ttl=TTL):
            await trio.sleep(3 * TTL)
            assert await direct.lock(front).locked()

    before = renewal_counts(servers["member"])
    async with client_of(servers["member"]) as direct, trio.open_nursery() as nursery:
        for front in ("theirs", "ours"):
            nursery.start_soon(hold, front)
    counts = renewal_counts(servers["member"]) - before
    assert counts.pop("renewed") >= 2 * 3
    assert counts.keys() <= {"OK"}


@pytest.mark.parametrize("kind", ["trioetcd", "newest-etcd"])
async def test_a_member_counts_the_stream_of_each_renewal_as_successful(tmp_path, kind):
    with running(member := lone_member(kind, tmp_path)), trio.fail_after(60):
        async with client_of(member) as client:
            lease = (await client.lease_grant(600)).ID
            for _ in range(5):
                await client.lease_keep_alive(lease)
            while (counts := +renewal_counts(member)).total() < 10:  # noqa: ASYNC110 # another process
                await trio.sleep(0.05)
    assert counts == {"renewed": 5, "OK": 5}


@pytest.mark.parametrize("front", ["theirs", "ours"])
async def test_the_renewal_of_a_missing_lease_raises(servers, front):
    async with client_of(servers[front]) as client:
        with pytest.raises(LeaseNotFound):
            await client.lease_keep_alive(4711)


# A history is refused after 10 s, because etcd's proxy does not confirm that it is complete.
@pytest.mark.parametrize("name", [name for name in OPERATIONS if "history" not in name.lower()])
async def test_every_operation_passes_both_proxies(servers, name):
    with trio.fail_after(60):
        async with client_of(servers["ours"]) as root, OPERATIONS[name](root.namespace(f"{name}/")) as case:
            await case.check([await case.call()])
