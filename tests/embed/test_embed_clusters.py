"""Embedded members that form, join and outlive clusters."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
import trio

from tests.client.flavors import FLAVORS
from tests.embed.test_embed import EMBED
from trioetcd.api import messages as m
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
