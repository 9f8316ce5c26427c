"""The static files and the overview endpoint of /ui, tested against in-memory members."""

import re

import pytest
import trio
from trio.testing import MockClock

from trioetcd.api import messages as m
from trioetcd.net.http11 import ClientConnection, Response
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.member import MemoryMember
from trioetcd.util import json_text


async def get(cluster: MemoryCluster, member: MemoryMember, path: str, token: str = "") -> Response:
    stream = await cluster.network.host("browser").dial(member.client_url)
    connection = ClientConnection(stream, host=member.name)
    response = await connection.request("GET", path, [(b"Authorization", token.encode())] if token else [])
    await connection.aclose()
    return response


async def test_the_ui_loads_no_external_resources(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1, enable_ui=True) as cluster:
        member = cluster.members[0]
        assert (await get(cluster, member, "/ui")).headers[b"location"] == b"ui/"
        known, unread = set(), {"/ui/"}
        while unread:
            path = unread.pop()
            known.add(path)
            response = await get(cluster, member, path)
            assert response.status == 200, path
            assert b"default-src 'none'; script-src 'self'" in response.headers[b"content-security-policy"]
            text = response.body.decode()
            assert not re.search(r"innerHTML|outerHTML|insertAdjacentHTML|document\.write|\beval\b", text)
            assert not re.search(r"https?://(?!www\.w3\.org/2000/svg)", text)
            named = re.findall(r"""(?:src|href|from)(?:=| )"(?:\./)?([a-z]+\.[a-z]+)""", text)
            unread |= {f"/ui/{name}" for name in named} - known
        assert len(known) > 8
        assert (await get(cluster, member, "/ui/nope.js")).status == 404


async def test_the_ui_is_off_by_default(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1) as cluster:
        for path in ("/ui", "/ui/", "/ui/overview"):
            response = await get(cluster, cluster.members[0], path)
            assert (response.status, b"--enable-ui" in response.body) == (404, True)


async def test_one_member_reports_the_status_of_all_members(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3, enable_ui=True) as cluster:
        leader = await cluster.wait_leader()
        await leader.client.put("key", "value")
        await cluster.wait_converged()
        asked, other = cluster.others(leader)
        overview = json_text.loads((await get(cluster, asked, "/ui/overview")).body)
        assert overview["id"] == f"{asked.id:x}"
        assert [one["name"] for one in overview["members"]] == ["m0", "m1", "m2"]
        for one in overview["members"]:
            assert one["overview"]["leader"] == f"{leader.id:x}"
            assert (one["overview"]["revision"], one["overview"]["keys"]) == (2, 1)
            assert bool(one["overview"]["behind"]) is (one["id"] == f"{leader.id:x}")
        await other.kill()
        autojump_clock.jump(1)
        overview = json_text.loads((await get(cluster, asked, "/ui/overview")).body)
        errors = {one["id"]: one.get("error") for one in overview["members"]}
        assert errors.pop(f"{other.id:x}")
        assert set(errors.values()) == {None}


async def test_a_new_leader_reports_no_lag_for_a_member_that_it_has_not_heard_from(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3, enable_ui=True) as cluster:

        async def lags() -> dict[str, int]:
            await trio.sleep(5)
            overview = json_text.loads((await get(cluster, leader, "/ui/overview")).body)
            return next(one["overview"]["behind"] for one in overview["members"] if one["id"] == overview["id"])

        former = await cluster.wait_leader()
        await former.kill()
        leader = await cluster.wait_leader()
        assert await lags() == {f"{one.id:x}": 0 for one in cluster.others(former)}
        await former.start()
        assert await lags() == {f"{one.id:x}": 0 for one in cluster.members}
        await former.kill()
        await leader.client.put("key", "value")
        assert (await lags())[f"{former.id:x}"] == 1


async def test_a_member_reports_how_long_a_peer_has_been_disconnected(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3, enable_ui=True) as cluster:

        async def outages() -> dict[str, float]:
            await trio.sleep(60)
            overview = json_text.loads((await get(cluster, leader, "/ui/overview")).body)
            own = next(one["overview"] for one in overview["members"] if one["id"] == overview["id"])
            return own["disconnected_seconds"]

        leader = await cluster.wait_leader()
        other, _ = cluster.others(leader)
        for _ in range(2):
            await other.kill()
            assert await outages() == {f"{other.id:x}": pytest.approx(55, abs=5.1)}
            await other.start()
            assert await outages() == {}


@pytest.mark.parametrize(("address", "shown"), [(("10.0.0.2", 80), "10.0.0.2:80"), (("::1", 80, 0, 0), "[::1]:80")])
async def test_an_error_names_an_address_as_host_and_port(
    autojump_clock: MockClock, monkeypatch, address: tuple, shown: str
) -> None:
    async def refuse(*_: object) -> None:
        raise ConnectionRefusedError(f"Error connecting to {address!r}: Connection refused")

    async with MemoryCluster(2, enable_ui=True) as cluster:
        monkeypatch.setattr("trioetcd.peer.calls.overviews.get", refuse)
        overview = json_text.loads((await get(cluster, cluster.members[0], "/ui/overview")).body)
        assert overview["members"][1]["error"] == f"Error connecting to {shown}: Connection refused"


async def test_the_ui_overview_endpoint_requires_a_valid_token_when_auth_is_enabled(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1, enable_ui=True, bcrypt_cost=4) as cluster:
        member = cluster.members[0]
        for request in (
            m.AuthUserAddRequest(name="root", password="secret"),
            m.AuthRoleAddRequest(name="root"),
            m.AuthUserGrantRoleRequest(user="root", role="root"),
            m.AuthEnableRequest(),
        ):
            await member.client.call(request)
        assert (await get(cluster, member, "/ui/overview")).status == 400
        assert (await get(cluster, member, "/ui/overview", "nonsense")).status == 401
        answer = await member.client.call(m.AuthenticateRequest(name="root", password="secret"))
        overview = await get(cluster, member, "/ui/overview", answer.token)
        assert json_text.loads(overview.body)["user"] == "root"
