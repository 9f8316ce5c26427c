"""Embedded members that form, join and outlive clusters."""

from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from tests.client.flavors import FLAVORS
from tests.embed.flavors import EMBED
from trioetcd.api import messages as m
from trioetcd.client import EtcdError
from trioetcd.embed import ConfigError, StartRefused, embed

FAST = {"heartbeat_interval": 20, "election_timeout": 200, "strict_reconfig_check": False}


def peers(names: str) -> dict[str, str]:
    return {name: f"unix://{name}:1" for name in names}


@pytest.fixture(autouse=True)
def _short_socket_paths(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


@pytest.mark.parametrize(
    "settings",
    [
        {"initial_cluster": peers("abc")},
        {"initial_cluster": peers("ab"), "initial_cluster_state": "existing"},
        {"join": ["unix://b:2"], "listen_peer_urls": "unix://a:1"},
    ],
    ids=["new", "existing", "join"],
)
@pytest.mark.parametrize("flavor", FLAVORS)
def test_a_standalone_member_refuses_to_restart_as_part_of_another_cluster(
    flavor: str, settings: dict[str, Any]
) -> None:
    async def test() -> None:
        async with EMBED[flavor]("data") as client:
            await client.put("k", "v")
        with pytest.raises(StartRefused, match="use an empty data directory"):
            async with EMBED[flavor]("data", name="a", **settings):
                pass
        async with EMBED[flavor]("data") as client:
            assert await client.get_value("k") == b"v"

    FLAVORS[flavor].run(test)


async def test_a_member_restarts_with_its_original_initial_cluster_after_force_new_cluster() -> None:
    shared = {"initial_cluster": peers("ab"), **FAST}
    async with embed("a", name="a", wait_ready=False, **shared) as a, embed("b", name="b", **shared) as b:
        await b.put("k", "v")
    with pytest.raises(StartRefused, match="needs its peer URL"):
        async with embed("a", name="a", wait_ready=False):
            pass
    with pytest.raises(StartRefused, match="c, d, e"):  # they could form a quorum of their own
        async with embed("a", name="a", initial_cluster=peers("abcde"), wait_ready=False):
            pass
    async with embed("a", name="a", force_new_cluster=True, **shared):
        pass
    async with embed("a", name="a", **shared) as a:
        assert [one.name for one in (await a.member_list()).members] == ["a"]
        assert await a.get_value("k") == b"v"


async def test_a_single_member_grows_into_a_cluster() -> None:
    async with embed("a") as a:
        await a.put("k", "v")
    first = {"name": "a", "listen_peer_urls": "unix://a:1", "listen_client_urls": "unix://a:2", **FAST}
    second = {"name": "b", "listen_peer_urls": "unix://b:1", "join": ["unix://a:2"], **FAST}
    async with embed("a", **first) as a:
        (own,) = (await a.member_list()).members
        await a.call(m.MemberUpdateRequest(ID=own.ID, peerURLs=["unix://a:1"]))
        for _ in range(2):  # the second start finds that it has already joined
            async with embed("b", **second) as b:
                assert (await b.put("k", "v", prev_kv=True)).prev_kv.value == b"v"
                members = (await b.member_list()).members
                assert sorted((one.name, one.isLearner) for one in members) == [("a", False), ("b", False)]
    async with embed("a", initial_cluster=peers("ab"), wait_ready=False, **first), embed("b", **second) as b:
        with trio.fail_after(30):
            assert await b.get_value("k") == b"v"


@pytest.mark.parametrize(
    ("settings", "message"),
    [({}, "join needs listen_peer_urls"), ({"name": "a", "initial_cluster": peers("ab")}, "not both")],
)
async def test_invalid_join_settings_are_rejected_before_the_data_dir_is_created(
    settings: dict[str, Any], message: str
) -> None:
    with pytest.raises(ConfigError, match=message):
        async with embed("data", join=["unix://b:2"], **settings):
            pass
    assert not await trio.Path("data").exists()


@pytest.mark.parametrize("remedy", ["use an empty data directory", "To keep this data"])
@pytest.mark.parametrize("joins", [False, True])
async def test_the_remedies_for_a_directory_of_another_cluster(remedy: str, joins: bool) -> None:
    async with embed("a") as a:
        await a.put("k", "v")
    other = {"name": "b", "listen_peer_urls": "unix://b:1", "listen_client_urls": "unix://b:2", **FAST}
    wanted = {"join": ["unix://b:2"], "listen_peer_urls": "unix://a:1"} if joins else {"initial_cluster": peers("ab")}
    with pytest.raises(StartRefused, match=remedy) as refusal:
        async with embed("a", name="a", **wanted):
            pass
    if remedy == "To keep this data":
        assert "listen_client_urls, and register the peer URL with a MemberUpdateRequest" in str(refusal.value)
        async with embed("a", listen_peer_urls="unix://a:1", listen_client_urls="unix://a:2", **FAST) as a:
            await a.call(m.MemberUpdateRequest((await a.member_list()).members[0].ID, ["unix://a:1"]))
            async with embed("b", join=["unix://a:2"], **other) as b:
                assert await b.get_value("k") == b"v"
    else:
        other |= {} if joins else wanted
        async with embed("b", wait_ready=joins, **other) as b, embed("empty", name="a", **wanted, **FAST) as a:
            await a.put("k", "new")
            assert await b.get_value("k") == b"new"


@pytest.mark.parametrize("remedy", [{"initial_cluster": peers("ab")}, {"listen_peer_urls": "unix://a:1"}], ids=str)
async def test_a_member_of_a_cluster_restarts_with_its_peer_url(remedy: dict[str, Any]) -> None:
    shared = {"initial_cluster": peers("ab"), **FAST}
    async with embed("b", name="b", wait_ready=False, **shared):
        async with embed("a", name="a", **shared) as a:
            await a.put("k", "v")
        with pytest.raises(StartRefused, match=f"pass the original .*{next(iter(remedy))}"):
            async with embed("a", name="a"):
                pass
        async with embed("a", name="a", **remedy, **FAST) as a:
            assert await a.get_value("k") == b"v"


JOINING = {"join": ["unix://b:2"], "listen_peer_urls": "unix://a:1"}


@pytest.mark.parametrize(
    ("mistake", "remedy", "corrected"),
    [
        ({"discovery_srv": "cluster.invalid"}, "pass initial_cluster or join", {"initial_cluster": peers("a")}),
        ({"discovery_srv": "cluster.invalid"}, "pass initial_cluster or join", JOINING),
        ({"initial_cluster": peers("a"), **JOINING}, "not both", {"initial_cluster": peers("a")}),
        ({"initial_cluster": peers("a"), **JOINING}, "not both", JOINING),
        ({"join": ["unix://b:2"]}, "join needs listen_peer_urls", JOINING),
        ({"config_file": "a.yaml"}, "pass its settings as keyword arguments", {"max_txn_ops": 5}),
    ],
)
async def test_corrected_settings_are_accepted(mistake: dict[str, Any], remedy: str, corrected: dict[str, Any]) -> None:
    async with embed("b", name="b", listen_peer_urls="unix://b:1", listen_client_urls="unix://b:2", **FAST) as b:
        await b.put("k", "v")
        with pytest.raises(ConfigError, match=remedy):
            async with embed("a", name="a", **mistake):
                pass
        async with embed("a", name="a", **corrected, **FAST) as a:
            await a.put("own", "v")
            assert await a.get_value("k") == (b"v" if "join" in corrected else None)


async def test_the_standard_logger_replaces_the_log_settings(caplog: pytest.LogCaptureFixture) -> None:
    with pytest.raises(ConfigError, match="configure the standard logger") as refusal:
        async with embed("a", log_level="info"):
            pass
    with caplog.at_level("INFO", logger=str(refusal.value).split("'")[-2]):
        async with embed("a"):
            assert "INFO" in {record.levelname for record in caplog.records}


async def test_joining_with_credentials() -> None:
    first = {"name": "b", "listen_peer_urls": "unix://b:1", "listen_client_urls": "unix://b:2", "bcrypt_cost": 4}
    async with embed("b", **first, **FAST) as b:
        await b.put("k", "v")
        await b.call(m.AuthUserAddRequest(name="root", password="secret"))
        await b.call(m.AuthUserGrantRoleRequest(user="root", role="root"))
        await b.call(m.AuthEnableRequest())
        with pytest.raises(StartRefused, match="pass credentials="):
            async with embed("a", name="a", **JOINING, **FAST):
                pass
        async with embed("a", name="a", credentials=("root", "secret"), **JOINING, **FAST) as a:
            assert await a.get_value("k") == b"v"


async def test_a_call_that_waits_for_the_first_quorum_leaks_no_descriptors(mock_clock: MockClock) -> None:
    def count_descriptors() -> int:
        return len([*Path("/dev/fd").iterdir()])

    shared = {"initial_cluster": peers("ab"), "heartbeat_interval": 500, "election_timeout": 5000}
    mock_clock.rate = 20

    async def keep_calling() -> None:
        while True:
            with suppress(EtcdError):
                await a.put("k", "v")
                return

    async with embed("a", name="a", wait_ready=False, **shared) as a, trio.open_nursery() as nursery:
        nursery.start_soon(keep_calling)
        await trio.sleep(5)
        before = count_descriptors()
        await trio.sleep(45)
        assert count_descriptors() <= before + 4  # a connection to the member or its peer may be in progress
        mock_clock.rate = 5
        async with embed("b", name="b", **shared):
            await a.put("k", "v")
            nursery.cancel_scope.cancel()
