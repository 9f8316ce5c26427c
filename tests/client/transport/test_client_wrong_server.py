"""Every way to send a call, against an endpoint that can never serve it."""

import pytest
import trio

from tests.client.entry_points import ENTRY_POINTS
from tests.client.fake_cluster import cluster_of
from trioetcd.api import messages as m
from trioetcd.client import EtcdError, ProtocolError, Tls, Unavailable, connect
from trioetcd.client.transport.methods import METHODS
from trioetcd.testing.server import MemoryServer

BODIES = [
    b"",
    b"\n",
    b"{}",
    b"{}\n",
    b"null",
    b"[]",
    b"OK",
    b'{"status":"ok"}',
    b'{"status":"ok"}\n',
    b'{"result":{}}\n',
    b'{"result":null}\n',
    b'{"header":null}',
    b'{"error":"no such route"}',
    b'{"version":"1.2.3","count":1,"token":"t","succeeded":true,"enabled":true}',
    b"<html>\n</html>",
]
WITHOUT_HEADER = (m.DefragmentRequest, m.MoveLeaderRequest)


async def observe(client):
    async with client.election("e").observe() as leaders:
        await anext(leaders)


WAYS = {**ENTRY_POINTS, "observe": observe}


def web_server(body, **options):
    return cluster_of(lambda call: call.respond(200, body), transport="json", **options)


async def outcome_of(call):
    try:
        with trio.fail_after(1):
            await call
    except (EtcdError, trio.TooSlowError) as error:
        return "refused" if isinstance(error, ProtocolError) and "client URL" in str(error) else repr(error)
    return "accepted"


@pytest.mark.parametrize("credentials", [None, ("alice", "pw")])
@pytest.mark.parametrize("body", BODIES)
async def test_no_call_accepts_a_web_servers_200(autojump_clock, body, credentials):
    async with web_server(body, credentials=credentials) as (client, _):
        outcomes = {way: await outcome_of(send(client)) for way, send in WAYS.items()}
    assert {way: outcome for way, outcome in outcomes.items() if outcome != "refused"} == {}


@pytest.mark.parametrize("body", BODIES)
async def test_only_two_rpcs_may_respond_with_an_empty_object(autojump_clock, body):
    unary = [kind for kind, method in METHODS.items() if not method.is_streamed]
    async with web_server(body) as (client, _):
        outcomes = {kind: await outcome_of(client.call(kind())) for kind in unary}
    accepted = WITHOUT_HEADER if body.strip() == b"{}" else ()
    assert outcomes == {kind: "accepted" if kind in accepted else "refused" for kind in unary}


@pytest.fixture(scope="module")
def servers():
    with MemoryServer() as plain, MemoryServer(tls=True) as secure:
        yield {
            "an unknown CA": (f"https://127.0.0.1:{secure.port}", Tls()),
            "no TLS on the server": (f"https://127.0.0.1:{plain.port}", secure.tls),
            "no TLS on the client": (f"http://127.0.0.1:{secure.port}", None),
        }


@pytest.mark.parametrize("credentials", [None, ("alice", "pw")])
@pytest.mark.parametrize("mismatch", ["an unknown CA", "no TLS on the server", "no TLS on the client"])
async def test_every_call_reports_a_tls_mismatch_without_retrying(servers, mismatch, credentials):
    url, tls = servers[mismatch]
    waiting = []
    async with connect(url, tls=tls, credentials=credentials) as client:
        for way, send in WAYS.items():
            with trio.move_on_after(5):
                try:
                    await send(client)
                except Unavailable:
                    continue
            waiting.append(way)
    assert waiting == []
