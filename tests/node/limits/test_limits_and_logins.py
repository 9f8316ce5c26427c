"""The limits of an address do not keep its users from proving their names."""

import json
from random import Random

import pytest
import trio

from tests.node.auth.auth_calls import set_up
from tests.node.limits.limited import REFUSED, limited
from trioetcd.api import messages as m
from trioetcd.client import connect
from trioetcd.node.limits.limiter import PAUSE_SECONDS

ROOT_LOGIN = m.AuthenticateRequest(name="root", password="rpw")
INVALID = "etcdserver: invalid auth token"


@pytest.mark.parametrize("flood", [m.AuthenticateRequest(name="gone", password="pw"), m.RangeRequest(key=b"a")])
@pytest.mark.parametrize(("entry", "outcome"), [("default: %s", ""), ("addresses: {10.0.0.1: %s}", REFUSED)])
async def test_only_an_address_entry_refuses_root_a_login(autojump_clock, tmp_path, flood, entry, outcome):
    async with limited(tmp_path, entry % "{calls-per-second: 0.01}") as world:
        await set_up(world.member)
        await (await world.connect("grpc")).call(flood)
        assert await (await world.connect("grpc")).call(ROOT_LOGIN) == outcome


async def test_the_default_limits_v2_requests_with_a_wrong_password_but_not_root(autojump_clock, tmp_path):
    async with limited(tmp_path) as world:
        admin = await world.connect("v2", "10.0.0.2")
        await admin.request("PUT", "/v2/auth/users/root", json.dumps({"user": "root", "password": "pw"}).encode())
        await admin.request("PUT", "/v2/auth/enable")
        await world.limit("default: {calls-per-second: 0.01}")
        impostor = await world.connect("v2", token="root:no")
        assert [await impostor.request("GET", "/v2/stats/store") for _ in range(2)] == ["", REFUSED]
        assert await (await world.connect("v2", token="root:pw")).put() == ""


@pytest.mark.parametrize("transport", ["grpc", "json"])
@pytest.mark.parametrize("credentials", [("root", "rpw"), ("alice", "apw")])
async def test_a_user_whose_token_expired_logs_in_again(autojump_clock, tmp_path, transport, credentials):
    async with limited(tmp_path, "default: {blocked: true}\nusers: {alice: {}}", auth_token_ttl_seconds=5) as world:
        await set_up(world.member)
        async with connect(
            world.member.client_url,
            open_stream=lambda _: world.dial("10.0.0.1"),
            transport=transport,
            credentials=credentials,
            random=Random(0),
        ) as client:
            await client.put("a", "1")
            await trio.sleep(6)
            await client.put("a", "2")
            await trio.sleep(6)
            async with client.watch("a") as watch:
                await client.put("a", "3")
                assert (await anext(watch)).kv.value == b"3"


@pytest.mark.parametrize("protocol", ["grpc", "json", "http2"])
async def test_repeated_refusals_of_an_invalid_token_are_delayed(autojump_clock, tmp_path, protocol):
    async with limited(tmp_path, "default: {blocked: true}") as world:
        await set_up(world.member)
        caller, began_at = await world.connect(protocol, token="wrong.1"), trio.current_time()
        assert [await caller.put() for _ in range(4)] == [INVALID] * 4
        assert trio.current_time() - began_at >= 3 * PAUSE_SECONDS
        assert world.client("10.0.0.1").refusals == 4
