"""SRV lookups send the queries that etcd sends, and succeed where it does.

etcdctl and trioetcd each run in a network namespace that contains only this test's name servers, with the scenario's
resolv.conf and host name. A lookup has succeeded if the command names the endpoint in the record, whose port is closed.
"""

import subprocess
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

import dns.asyncbackend
import dns.flags
import dns.message
import dns.rcode
import dns.rrset
import pytest
import trio
from trio.testing import MockClock

from tests.harness.namespaces import loopback_network
from tests.harness.programs import program
from tests.harness.servers import free_ports
from tests.startup.discovery.srv_records import DOMAIN, SRV, Nameserver, Query, config_of, nameserver, system_dns
from trioetcd.config import StartRefused
from trioetcd.config.discovery import SrvDiscovery
from trioetcd.log import null_logger
from trioetcd.net.sockets.dns_records import services_of
from trioetcd.net.sockets.resolv_conf import ResolverConfig, parse_config
from trioetcd.startup.discovery import srv

__all__ = ["nameserver", "system_dns"]  # fixtures

NAME = f"_etcd-client._tcp.{DOMAIN}."
RECORD = "0 0 2391 localhost."
ONE = "nameserver 127.0.0.1\n"
TWO = f"{ONE}nameserver 127.0.0.2\n"


def only_second(change: Callable[[dns.message.Message], object]) -> Callable[[Nameserver], None]:
    """Return a setup in which the first server's responses are changed, or dropped if `change` returns False."""

    def set_up(server: Nameserver) -> None:
        if server.address.startswith("127.0.0.1:"):
            server.alter = lambda response: None if change(response) is False else response

    return set_up


def fail(response: dns.message.Message, rcode: dns.rcode.Rcode = dns.rcode.SERVFAIL) -> None:
    response.answer.clear()
    response.set_rcode(rcode)


def refer(response: dns.message.Message) -> None:
    fail(response, dns.rcode.NOERROR)
    response.flags &= ~dns.flags.RA
    response.use_edns(False)


def alias(response: dns.message.Message) -> None:
    if response.answer:
        response.answer[:] = [
            dns.rrset.from_text(NAME, 60, "IN", "CNAME", "other.test."),
            dns.rrset.from_text("other.test.", 60, "IN", "SRV", RECORD),
        ]


def fail_once(server: Nameserver) -> None:
    def alter(response: dns.message.Message) -> dns.message.Message:
        if server.queries.count(Query(NAME, is_tcp=False)) == 1:
            fail(response)
        return response

    server.alter = alter


def many(count: int) -> Callable[[Nameserver], None]:
    return lambda server: server.records[NAME].extend(f"0 {weight} 2391 localhost." for weight in range(1, count))


def fail_outside(server: Nameserver) -> None:
    server.rcode, server.rcode_delay_seconds = dns.rcode.SERVFAIL, 2.5
    server.records[NAME.replace("-client", "-client-ssl")] = []


class Scenario(NamedTuple):
    resolv_conf: str
    set_up: Callable[[Nameserver], object] = lambda _: None
    domain: str = DOMAIN
    host_name: str = "host"
    is_found: bool = True


SCENARIOS = {
    "slow answers": Scenario(ONE, lambda server: setattr(server, "delay_seconds", 2.3)),
    "slow failures outside the zone": Scenario(f"{ONE}search a.test\noptions ndots:5 attempts:1", fail_outside),
    "one SERVFAIL": Scenario(ONE, fail_once),
    "attempts": Scenario(f"{ONE}options attempts:3", only_second(fail), is_found=False),
    "no attempts": Scenario(f"{ONE}options attempts:0 timeout:x"),
    "a silent server": Scenario(f"{TWO}options timeout:2", only_second(lambda _: False)),
    "a refusing server": Scenario(TWO, only_second(lambda response: fail(response, dns.rcode.REFUSED))),
    "a server that only refers": Scenario(TWO, only_second(refer)),
    "NXDOMAIN is final": Scenario(TWO, only_second(lambda one: fail(one, dns.rcode.NXDOMAIN)), is_found=False),
    "a closed port": Scenario(f"nameserver 127.0.0.3\n{ONE}options timeout:3600"),
    "no server": Scenario(""),
    "malformed lines": Scenario(f"nameserver dns.test\n# \xe9\nnameserver\n;{ONE}nameserver 127.0.0.2 # x\r\nwhat"),
    "domain": Scenario(f"{ONE}search a.test\ndomain test", domain="example"),
    "the last search list": Scenario(f"{ONE}domain b.test\nsearch . a.test. test", domain="example"),
    "the domain of the host": Scenario(ONE, domain="example", host_name="host.test"),
    "a long search domain": Scenario(f"{ONE}search {'a' * 60}{('.' + 'a' * 60) * 3} test", domain="example"),
    "ndots": Scenario(f"{ONE}search a.test\noptions ndots:4\noptions edns0"),
    "a final dot": Scenario(f"{ONE}search a.test\noptions ndots:9", domain=f"{DOMAIN}."),
    "TCP": Scenario(f"{ONE}options use-vc"),
    "more than 512 bytes": Scenario(ONE, many(35)),
    "more than 1232 bytes": Scenario(ONE, many(80)),
    "an alias": Scenario(ONE, only_second(alias)),
}


def look_up(command: list[str], scenario: Scenario, folder: Path) -> tuple[bool, list[list[Query]]]:
    """Return whether the command found the record, and the queries that each server received."""
    folder.mkdir()
    (resolv_conf := folder / "resolv.conf").write_bytes(scenario.resolv_conf.encode("latin-1"))
    script = 'mount --bind "$0" /etc/resolv.conf && echo "$1" >/proc/sys/kernel/hostname && shift && exec "$@"'
    enter = ["unshare", "--mount", "--uts", "--propagation=private", "sh", "-c", script]
    flags = ["get", "key", "-d", scenario.domain, "--dial-timeout=50ms", "--command-timeout=50ms"]
    with loopback_network(), Nameserver("127.0.0.1", 53) as first, Nameserver("127.0.0.2", 53) as second:
        for server in (first, second):
            server.records[NAME] = [RECORD]
            scenario.set_up(server)
        line = [*enter, resolv_conf, scenario.host_name, *command, *flags]
        errors = subprocess.run(line, capture_output=True, text=True, check=False, timeout=100).stderr
    assert "Traceback" not in errors
    return ":2391" in errors, [[one for one in server.queries if "_tcp" in one.name] for server in (first, second)]


@pytest.mark.process
@pytest.mark.parametrize("name", SCENARIOS)
def test_a_lookup_sends_the_queries_of_etcd(name: str, tmp_path: Path) -> None:
    commands = {"etcd": [str(program("etcdctl"))], "trioetcd": [sys.executable, "-m", "trioetcd"]}
    with ThreadPoolExecutor() as pool:
        expected, got = pool.map(lambda kind: look_up(commands[kind], SCENARIOS[name], tmp_path / kind), commands)
    assert expected[0] == SCENARIOS[name].is_found
    assert got == expected


async def test_a_lookup_that_outlasts_the_wait_for_records_is_completed(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: MockClock
) -> None:
    async def slow(*_: object) -> list[srv.Record]:
        await trio.sleep(2 * srv.WAIT_SECONDS)
        return [srv.Record(config.initial_advertise_peer_urls[0], 0, 0)]

    config = config_of(discovery_srv=DOMAIN, initial_advertise_peer_urls="http://127.0.0.1:2380")
    monkeypatch.setattr(srv, "look_up", slow)
    _, own_name = await srv.find_members(config, config.discovery, log=null_logger())
    assert own_name == "http://127.0.0.1:2380"


async def test_a_start_with_a_silent_server_ends_and_can_be_cancelled(
    system_dns: Nameserver, autojump_clock: MockClock
) -> None:
    system_dns.alter = lambda _: None
    config = config_of(discovery_srv=DOMAIN, initial_advertise_peer_urls="http://127.0.0.1:2380")
    with trio.move_on_after(1):
        await srv.find_members(config, config.discovery, log=null_logger())
    assert trio.current_time() == 1
    with pytest.raises(StartRefused, match="no response within 5 s"):
        await srv.find_members(config, config.discovery, log=null_logger())
    assert trio.current_time() == 1 + 2 * 2 * 2 * 5  # services, names, attempts and seconds


@pytest.mark.parametrize(
    ("rcode", "attempts"),
    [
        (dns.rcode.FORMERR, 2),
        (dns.rcode.SERVFAIL, 1),
        (dns.rcode.SERVFAIL, 2),
        (None, 1),
        (None, 2),
    ],
)
async def test_a_server_that_rejects_or_drops_edns_is_asked_without_it(
    nameserver: Nameserver, rcode: dns.rcode.Rcode | None, attempts: int
) -> None:
    nameserver.records[SRV] = [RECORD]
    only_second(lambda response: response.edns < 0 or (rcode is not None and fail(response, rcode)))(nameserver)
    config = ResolverConfig(servers=(("127.0.0.1", nameserver.port),), attempts=attempts)
    assert [record.port for record in await services_of(SRV, config)] == [2391]


@pytest.mark.parametrize("default", [None, "asyncio"])
async def test_a_lookup_neither_uses_nor_sets_the_programs_dns_backend(monkeypatch, default) -> None:
    monkeypatch.setattr(
        dns.asyncbackend, "_default_backend", backend := default and dns.asyncbackend.get_backend(default)
    )
    with Nameserver(port=free_ports(1)[0]) as server:
        server.records[SRV] = [RECORD]
        config = ResolverConfig(servers=(("127.0.0.1", server.port),), uses_tcp=True)
        assert [record.port for record in await services_of(SRV, config)] == [2391]
    assert dns.asyncbackend._default_backend is backend


def test_servers_after_the_third_are_used() -> None:
    assert parse_config(ONE * 2 + TWO, host_name="host").servers[3] == ("127.0.0.2", 53)


async def test_a_private_zone_may_be_under_onion(system_dns: Nameserver) -> None:
    system_dns.records["_etcd-server._tcp.example.onion."] = [RECORD]
    assert await srv.look_up(SrvDiscovery("example.onion"))


async def test_a_failing_server_is_named_rather_than_a_missing_name(system_dns: Nameserver) -> None:
    system_dns.rcode = dns.rcode.SERVFAIL
    system_dns.records["_etcd-server._tcp.etcd."] = []
    cause = rf"for _etcd-server._tcp.etcd.{DOMAIN}., the DNS server 127.0.0.1 \(port \d+\) returned SERVFAIL"
    with pytest.raises(StartRefused, match=cause):
        await srv.look_up(SrvDiscovery("etcd"))
