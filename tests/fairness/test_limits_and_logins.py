"""The limits of an address do not keep its users from proving their names."""

from __future__ import annotations

import json

import pytest

from tests.fairness.limited import REFUSED, limited
from tests.node.auth.auth_calls import set_up
from trioetcd.api import messages as m

ROOT_LOGIN = m.AuthenticateRequest(name="root", password="rpw")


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
