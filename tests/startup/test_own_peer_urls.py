"""Without --initial-advertise-peer-urls, a new member that listens everywhere takes its entry in --initial-cluster."""

from pathlib import Path

import pytest
import trio

from tests.harness.servers import cluster_of, lone_member, running
from tests.process.client import call, everything, put
from trioetcd.config import ConfigError, MemberConfig, join_urls
from trioetcd.config.build import member_config
from trioetcd.config.sources import gather
from trioetcd.log import null_logger
from trioetcd.startup.own_peer_urls import with_own_entry

HOSTS = {"here": "10.0.0.1", "there": "10.0.0.2", "localhost": "127.0.0.1", "alias": "127.0.0.1"}


async def advertised(entry: str, *, has_log: bool = False, **flags: str) -> str:
    async def resolve(host: str) -> frozenset[str]:
        await trio.lowlevel.checkpoint()
        if host == "unknown":
            raise OSError("no such host")
        return frozenset({HOSTS.get(host, host)})

    given = {"listen-peer-urls": "http://0.0.0.0:2380", "initial-cluster": f"default={entry}"}
    config: MemberConfig = member_config(gather(given | {k.replace("_", "-"): v for k, v in flags.items()}, {}))
    config = await with_own_entry(
        config,
        log=null_logger(),
        has_log=lambda _: has_log,
        resolve=resolve,
        is_of_this_host={"10.0.0.1", "127.0.0.1", "0.0.0.0"}.__contains__,
    )
    return join_urls(config.initial_advertise_peer_urls)


@pytest.mark.parametrize("listener", ["0.0.0.0", "[::]"])
@pytest.mark.parametrize("entry", ["http://10.0.0.1:2380", "http://here:2380"])
async def test_an_entry_of_this_host_is_advertised(entry: str, listener: str) -> None:
    assert await advertised(f"{entry},other=http://there:2380", listen_peer_urls=f"http://{listener}:2380") == entry


@pytest.mark.parametrize(
    "entry",
    [
        *("http://10.0.0.2:2380", "http://there:2380", "http://unknown:2380"),
        "http://here:2380,default=http://there:2380",
    ],
)
async def test_an_entry_of_another_host_is_refused(entry: str, autojump_clock: trio.abc.Clock) -> None:
    with pytest.raises(ConfigError, match="--initial-advertise-peer-urls=http://localhost:2380; make them the same"):
        await advertised(entry)


@pytest.mark.parametrize(
    ("entry", "options"),
    [
        ("http://alias:2380", {}),  # it resolves like the default, so this start is not refused
        ("http://here:2381", {}),
        ("https://here:2380", {}),
        ("http://0.0.0.0:2380", {}),
        ("http://here:2380", {"listen_peer_urls": "http://10.0.0.1:2380"}),
        ("http://here:2380", {"force_new_cluster": "true"}),
        ("http://here:2380", {"initial_cluster_state": "existing"}),
        ("http://here:2380", {"has_log": True}),
    ],
)
async def test_any_other_start_keeps_the_default(entry: str, options: dict) -> None:
    assert await advertised(entry, **options) == "http://localhost:2380"


async def test_an_entry_that_equals_the_default_needs_no_lookup() -> None:
    """A sandbox without /etc/hosts would delay this start until the lookups are given up."""

    async def resolve(host: str) -> frozenset[str]:
        raise AssertionError(f"{host} was looked up")

    flags = {"listen-peer-urls": "http://0.0.0.0:2380", "initial-cluster": "default=http://localhost:2380"}
    config = member_config(gather(flags, {}))
    assert await with_own_entry(config, log=null_logger(), has_log=lambda _: False, resolve=resolve) is config


def listen_everywhere(server) -> None:
    server.command = [word for word in server.command if "-peer-urls=" not in word]
    server.command.append(f"--listen-peer-urls=http://0.0.0.0:{server.peer_port}")


@pytest.mark.process
def test_the_same_command_founds_and_restarts_a_cluster(tmp_path: Path) -> None:
    members = cluster_of("trioetcd", tmp_path, count=2)
    for member in members:
        listen_everywhere(member)
    with running(*members):
        put(members[0], "key", "1")
    with running(*members):
        assert everything(members[1])[1].keys() == {"key"}
        listed = call(members[0], "/v3/cluster/member/list", {})["members"]
    assert {one["name"]: one["peerURLs"] for one in listed} == {
        one.name: [f"http://127.0.0.1:{one.peer_port}"] for one in members
    }


@pytest.mark.process
def test_a_flag_that_is_set_to_its_default_is_not_replaced(tmp_path: Path) -> None:
    member = lone_member("trioetcd", tmp_path)
    listen_everywhere(member)
    member.command = [*member.command, "--initial-advertise-peer-urls=http://localhost:2380"]
    assert member.run_until_exit() == 1
    assert "make them the same" in member.exit_message()
