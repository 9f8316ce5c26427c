"""Embedded members that join a running cluster, or replace their former selves in it."""

from pathlib import Path
from typing import Any

import pytest

from tests.harness.servers import free_ports
from trioetcd.api import messages as m
from trioetcd.embed import StartRefused, embed

FAST = {"heartbeat_interval": 20, "election_timeout": 200, "strict_reconfig_check": False}
FOUNDER = {"name": "a", "listen_peer_urls": "unix://a:1", "bcrypt_cost": 4, **FAST}


@pytest.fixture(autouse=True)
def _short_socket_paths(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


async def test_a_new_member_starts_with_settings_that_imply_another_cluster_id() -> None:
    """A restore with another token changes the cluster's ID, and a replaced member starts with its usual settings."""
    usual: dict[str, Any] = {"name": "b", "initial_cluster": {"a": "unix://a:1", "b": "unix://b:1"}, **FAST}
    async with embed("a", initial_cluster_token="restored", **FOUNDER) as a:
        cluster_id = (await a.put("k", "v")).header.cluster_id
        await a.call(m.MemberAddRequest(peerURLs=["unix://b:1"], isLearner=True))
        for _ in range(2):
            async with embed("b", **usual) as b:
                assert (await b.status()).header.cluster_id == cluster_id


async def test_a_password_in_a_join_url_is_neither_logged_nor_raised(caplog: pytest.LogCaptureFixture) -> None:
    address = f"127.0.0.1:{free_ports(1)[0]}"
    joining: dict[str, Any] = {"name": "b", "listen_peer_urls": "unix://b:1", **FAST}
    caplog.set_level("INFO", logger="trioetcd")
    async with embed("a", listen_client_urls=f"http://{address}", **FOUNDER) as a:
        await a.put("k", "v")
        await a.call(m.AuthUserAddRequest(name="root", password="another"))
        await a.call(m.AuthUserGrantRoleRequest(user="root", role="root"))
        await a.call(m.AuthEnableRequest())
        for credentials, reason in [("root:hunter2", f"http://{address} did not accept"), ("hunter2", "USER:PASSWORD")]:
            with pytest.raises(StartRefused, match=reason) as refusal:
                async with embed("b", join=[f"http://{credentials}@{address}"], **joining):
                    pass
            assert "hunter2" not in str(refusal.value)
    assert "requesting to join the cluster" in caplog.text
    assert "hunter2" not in caplog.text
