"""Running `member replace` again after an interruption, and how it finds out whether the old member runs."""

import re
import socket
import ssl
from contextlib import suppress
from dataclasses import replace
from random import Random
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest
import trio

from tests.cli.virtual_commands import open_world
from tests.harness.certificates import Certificates
from tests.harness.mistakes import at_address
from tests.node.remedies import (
    assert_is_voter,
    invocation_through,
    join,
    peer_url,
    replace_as_advised,
    run_replace,
    write_witness,
)
from tests.tools.proxy.rig import PROXY_URL, proxied
from trioetcd.api import messages as m
from trioetcd.api.errors import Code, ErrorKind
from trioetcd.cli.ctl import replace_member
from trioetcd.cli.ctl.exits import Refusal
from trioetcd.cli.ctl.settings import Settings
from trioetcd.client import Client, ProtocolError, Tls
from trioetcd.client.errors import error_of
from trioetcd.client.transport.channel import Channel
from trioetcd.config import InitialMember, StartRefused, parse_url
from trioetcd.startup.join.membership import ChangeRefused, add_learner
from trioetcd.startup.join.replace import replace_member as replace_with
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.member import open_client

CLUSTER_ID = 7


@pytest.mark.parametrize("is_promoted", [False, True])
@pytest.mark.parametrize("is_removed", [False, True])
async def test_member_replace_can_be_rerun_after_the_new_member_has_started(
    autojump_clock: object, monkeypatch: pytest.MonkeyPatch, is_promoted: bool, is_removed: bool
) -> None:
    monkeypatch.setattr(replace_member, "_is_reachable", AsyncMock(return_value=True))
    async with MemoryCluster(3) as cluster:
        leader = await cluster.wait_leader()
        old, other = cluster.others(leader)
        new = await cluster.add_member(is_learner=True)
        await cluster.wait_for(
            lambda: all(one.name for one in leader.parts.machine.members.members()),
            "the new member to publish its name",
        )
        if is_promoted:
            await cluster.promote_member(new)
        if is_removed:
            await cluster.remove_member(old, through=leader.client)
        call = invocation_through(leader)
        [urls] = [one.peerURLs for one in (await call.client.member_list()).members if one.name == new.name]
        voters = [leader.name, other.name, new.name]
        if is_promoted and not is_removed:
            with pytest.raises(Refusal, match="trioetcd member remove"):
                await replace_member.replace(call, old.name, urls)
            voters.append(old.name)
        else:
            await replace_member.replace(call, old.name, urls)
        members = (await call.client.member_list()).members
        assert {one.name: one.isLearner for one in members} == dict.fromkeys(voters, False)


@pytest.mark.parametrize("place", ["same address", "new address", "new address, old member down"])
async def test_member_replace_can_be_rerun_after_the_new_member_has_taken_the_old_name(autojump_clock, place):
    async with MemoryCluster(3) as cluster:
        await write_witness(cluster)
        leader = cluster.leader()
        old = new = cluster.others(leader)[0]
        old_id = old.id
        if place != "same address":
            new = cluster._make_member(replace(old.config, initial_cluster_state="existing"))
            at_address(new, "10.0.1.1")
        if place != "new address":
            await old.stop()
            old.wipe()
        async with trio.open_nursery() as interrupted:
            interrupted.start_soon(run_replace, cluster, leader, old.name, peer_url(new))
            await cluster.wait_for(lambda: leader.parts.machine.applied.conf_state.learners, "the learner")
            interrupted.cancel_scope.cancel()
        if new is not old:
            listed = [
                InitialMember(new.name if one.is_learner else f"{one.id:x}", tuple(map(parse_url, one.peer_urls)))
                for one in leader.parts.machine.members.members()
            ]
            new.config = replace(new.config, initial_cluster=tuple(listed))
            cluster.members = (*cluster.members, new)
        await new.start()
        await cluster.wait_for(lambda: leader.parts.machine.members.get(new.id).name == old.name, "the old name")

        await run_replace(cluster, leader, old.name, peer_url(new))

        assert leader.parts.machine.members.is_removed(old_id)
        await trio.sleep(5)
        await assert_is_voter(cluster, new)


@pytest.mark.parametrize("delay_seconds", [0, 0.003, 1])
@pytest.mark.parametrize("is_same_member", [True, False])
async def test_two_overlapping_runs_both_succeed(autojump_clock, delay_seconds, is_same_member):
    async with MemoryCluster(3, disk_seconds=0.002) as cluster:
        await write_witness(cluster)
        leader = cluster.leader()
        old, other = cluster.others(leader)
        await old.stop()
        old.wipe()
        await trio.sleep(10)
        other.wall_offset_seconds = 5  # the new member's ID depends on the time

        async def is_down(_):
            return False

        async def run(through):
            options = {"is_running": is_down, "request_start": lambda *_: None, "report": lambda _: None}
            await replace_with(through.client, old.name, [peer_url(old)], **options)

        with trio.fail_after(120):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(run, leader)
                await trio.sleep(delay_seconds)
                nursery.start_soon(run, leader if is_same_member else other)
                await cluster.wait_for(lambda: leader.parts.machine.applied.conf_state.learners, "the learner")
                await old.start()
        await assert_is_voter(cluster, old)


async def test_a_run_that_was_interrupted_after_the_removal_is_finished_as_advised(autojump_clock):
    async with MemoryCluster(3) as cluster:
        await write_witness(cluster)
        leader = cluster.leader()
        old = cluster.others(leader)[0]
        await old.stop()
        old.wipe()
        await trio.sleep(10)
        await leader.client.call(m.MemberRemoveRequest(ID=old.id))
        with pytest.RaisesGroup(Refusal) as refused:
            await run_replace(cluster, leader, old.name, peer_url(old))
        (error,) = refused.value.exceptions
        (url,) = re.findall(r"`trioetcd member add \S+ --learner --peer-urls (\S+)`, and repeat", str(error))
        await leader.client.call(m.MemberAddRequest(peerURLs=[url], isLearner=True))
        await run_replace(cluster, leader, old.name, url, old)
        await assert_is_voter(cluster, old)


async def test_a_wrong_name_with_the_url_of_a_lost_member_is_not_reported_as_done(autojump_clock):
    async with MemoryCluster(3) as cluster:
        await write_witness(cluster)
        leader = cluster.leader()
        old = cluster.others(leader)[0]
        await old.stop()
        old.wipe()
        with pytest.RaisesGroup(Refusal) as refused:
            await run_replace(cluster, leader, "mistyped", peer_url(old))
        await replace_as_advised(cluster, old, leader, str(refused.value.exceptions[0]))
        await assert_is_voter(cluster, old)


async def test_a_grpc_proxy_is_refused_as_the_endpoint(autojump_clock):
    async with MemoryCluster(3) as cluster, proxied(cluster), open_client(cluster.network, [PROXY_URL], None) as client:
        proxy, member = SimpleNamespace(client=client, client_url=PROXY_URL), cluster.members[0]
        with pytest.RaisesGroup(pytest.RaisesExc(Refusal, match="is a gRPC proxy")):
            await run_replace(cluster, proxy, member.name, peer_url(member))
        with pytest.RaisesGroup(pytest.RaisesExc(StartRefused, match="is a gRPC proxy"), allow_unwrapped=True):
            await join(cluster, member, proxy, is_wiped=False)


async def test_a_run_ends_when_the_learner_that_it_waits_for_is_removed(autojump_clock):
    async def remove_learner():
        (learner,) = await cluster.wait_for(lambda: leader.parts.machine.applied.conf_state.learners, "the learner")
        await leader.client.call(m.MemberRemoveRequest(ID=learner))

    async with MemoryCluster(3) as cluster, trio.open_nursery() as nursery:
        leader = cluster.leader()
        nursery.start_soon(remove_learner)
        with pytest.RaisesGroup(pytest.RaisesExc(Refusal, match="was removed from the cluster before")):
            await run_replace(cluster, leader, cluster.others(leader)[0].name, "http://10.0.1.1:2380")


async def test_a_running_learner_is_replaced_although_the_cluster_allows_only_one(autojump_clock):
    async with MemoryCluster(3) as cluster:
        leader, url = await cluster.wait_leader(), "http://10.0.1.1:2380"
        old = await cluster.add_member(is_learner=True)
        old.may_fail = True
        with trio.move_on_after(20):  # the command then waits for the new member
            await run_replace(cluster, leader, old.name, url)
        assert [one.peer_urls for one in leader.parts.machine.members.members() if one.is_learner] == [(url,)]


@pytest.mark.parametrize("is_response_lost", [False, True])
async def test_a_run_ends_if_it_has_removed_its_only_endpoint(autojump_clock, is_response_lost):
    async def call(request):
        response = await client.call(request)
        if isinstance(request, m.MemberRemoveRequest):
            await old.wait_ended()
            if is_response_lost:
                raise error_of(*ErrorKind.STOPPED.value)
        return response

    async with MemoryCluster(3) as cluster:
        old = cluster.others(await cluster.wait_leader())[0]
        old.may_fail = True
        # The old member counts as down, as if its advertised URL were unreachable from here.
        options = {"is_running": AsyncMock(return_value=False), "request_start": Mock(), "report": Mock()}
        async with open_client(cluster.network, [old.client_url], Random(0)) as client:
            with trio.fail_after(120), pytest.raises(ChangeRefused, match="the endpoints of the other members"):
                await replace_with(SimpleNamespace(call=call), old.name, ["http://10.0.1.1:2380"], **options)


async def test_the_addition_that_join_requests_outlasts_a_long_outage(autojump_clock):
    waiting = m.Member(ID=2, peerURLs=["http://10.0.1.1:2380"])
    responses = [error_of(Code.UNAVAILABLE, "connection refused")] * 100 + [m.MemberListResponse(members=[waiting])]
    cluster = SimpleNamespace(call=AsyncMock(side_effect=responses))
    assert (await add_learner(cluster, waiting.peerURLs, Mock())).member == waiting


@pytest.mark.parametrize("url", ["HTTP://127.0.0.1:1", "http://localhost:1", " http://127.0.0.1:1"])
async def test_another_spelling_of_a_running_members_peer_url_is_refused(autojump_clock, monkeypatch, url):
    monkeypatch.setattr(Client, "status", AsyncMock(return_value=status_of(1)))
    with pytest.raises(Refusal, match="is still running"):
        await replace_in_place(["http://127.0.0.1:1"], peer_url=url)


def status_of(member_id: int, cluster_id: int = CLUSTER_ID) -> m.StatusResponse:
    return m.StatusResponse(header=m.ResponseHeader(cluster_id=cluster_id, member_id=member_id))


async def test_a_member_is_down_if_another_cluster_has_taken_its_client_url(autojump_clock, monkeypatch):
    monkeypatch.setattr(Client, "status", AsyncMock(return_value=status_of(1, cluster_id=99)))
    with pytest.raises(Removed):
        await replace_in_place(["http://127.0.0.1:1"])


async def test_a_response_of_another_member_proves_nothing(autojump_clock, monkeypatch, capsys):
    """Members share a client URL behind a load balancer, or if they all advertise 127.0.0.1."""
    monkeypatch.setattr(Client, "status", AsyncMock(return_value=status_of(2)))
    with pytest.raises(Refusal):
        await replace_in_place(["http://127.0.0.1:1"])
    assert re.search(r"member 2 responds at .* If old is down, run `trioetcd member remove 1`", capsys.readouterr().out)


class Removed(Exception):
    """The command has requested the removal of the old member."""


async def replace_in_place(
    client_urls: list[str], *, tls: Tls | None = None, credentials=None, peer_url: str = "http://127.0.0.1:1"
) -> None:
    """Replace a member at its own peer URL, which discards its data and is allowed only if it is down."""
    old = m.Member(ID=1, name="old", peerURLs=["http://127.0.0.1:1"], clientURLs=client_urls)

    async def call(request: object) -> m.MemberListResponse:
        if isinstance(request, m.MemberRemoveRequest):
            raise Removed
        if isinstance(request, m.MemberAddRequest):
            pytest.fail("a second member was added at the same address")
        return m.MemberListResponse(m.ResponseHeader(CLUSTER_ID), [old, m.Member(ID=2, name="other")])

    settings = Settings(
        endpoints=("http://127.0.0.1:1",),
        command_seconds=None,
        dial_seconds=2,
        write_out="simple",
        is_hex=False,
        credentials=credentials,
        tls=tls,
    )
    invocation = SimpleNamespace(client=SimpleNamespace(call=call), settings=settings)
    await replace_member.replace(invocation, old.name, [peer_url])


@pytest.mark.parametrize("credentials", [None, ("root", "password")])
@pytest.mark.parametrize("rejected", ["the member's certificate", "the client's certificate"])
@pytest.mark.parametrize("has_closed_url", [False, True])
async def test_a_member_with_a_tls_failure_is_not_down(
    nursery, tmp_path, capsys, rejected, credentials, has_closed_url
):
    certificates = Certificates(tmp_path)
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=certificates.ca)
    context.load_cert_chain(certificates.member_certificate, certificates.member_key)
    context.verify_mode = ssl.CERT_REQUIRED
    context.set_alpn_protocols(["h2"])

    def shake_hands(sock) -> None:
        with sock.dup() as kept, suppress(OSError):
            with suppress(ssl.SSLError):
                context.wrap_socket(sock, server_side=True).close()
            while kept.recv(4096):  # closing with unread data would replace the alert with a reset
                pass

    async def serve(stream: trio.SocketStream) -> None:
        sock = socket.socket(fileno=stream.socket.detach())
        sock.settimeout(5)
        await trio.to_thread.run_sync(shake_hands, sock)

    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    await nursery.start(trio.serve_listeners, serve, [listener])
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        sockets = [closed, listener.socket] if has_closed_url else [listener.socket]
        urls = [f"https://127.0.0.1:{one.getsockname()[1]}" for one in sockets]
        tls = Tls() if rejected == "the member's certificate" else Tls(ca=certificates.ca)
        with pytest.raises(Refusal, match="is still running"):
            await replace_in_place(urls, tls=tls, credentials=credentials)
    assert "certificate" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("error", "outcome"),
    [
        (error_of(*ErrorKind.AUTH_FAILED.value), Refusal),
        (error_of(*ErrorKind.PERMISSION_DENIED.value), Refusal),
        (error_of(Code.UNAVAILABLE, "connection refused"), Removed),
        (ProtocolError(Code.UNKNOWN, "a proxy returned HTTP 502"), Removed),
    ],
)
async def test_a_member_that_rejects_the_user_is_not_down(autojump_clock, monkeypatch, error, outcome):
    monkeypatch.setattr(Client, "status", AsyncMock(side_effect=error))
    with pytest.raises(outcome):
        await replace_in_place(["http://127.0.0.1:1"])


async def test_a_member_whose_logins_are_slow_is_not_down(autojump_clock, monkeypatch):
    log_in = Channel._log_in

    async def log_in_slowly(channel):
        await trio.sleep(replace_member.RESPONSE_SECONDS + 1)
        await log_in(channel)

    async with open_world() as world:
        (old,) = (await world.root.member_list()).members
        monkeypatch.setattr(Channel, "_log_in", log_in_slowly)
        result = await world.run(f"member replace {old.name} {old.peerURLs[0]}")
        assert "is still running" in result.stderr


@pytest.mark.parametrize(
    ("status", "outcome", "text"),
    [(status_of(1), Refusal, "^$"), (status_of(2), Refusal, "member 2 responds"), (status_of(1, 99), Removed, "^$")],
)
async def test_a_login_identifies_the_server_that_responds(autojump_clock, monkeypatch, capsys, status, outcome, text):
    monkeypatch.setattr(Client, "status", AsyncMock(side_effect=[error_of(*ErrorKind.USER_EMPTY.value), status]))
    with pytest.raises(outcome):
        await replace_in_place(["http://127.0.0.1:1"], credentials=("root", "password"))
    assert re.search(text, capsys.readouterr().out)


@pytest.mark.parametrize("url", ["10.0.1.1:2380", "http://10.0.1.1", "http://10.0.1.1:2380/", "unix:///tmp/m:1", ""])
async def test_an_invalid_url_is_refused_before_the_old_member_is_removed(autojump_clock, monkeypatch, url):
    monkeypatch.setattr(Client, "status", AsyncMock(side_effect=error_of(Code.UNAVAILABLE, "connection refused")))
    with pytest.raises(Refusal, match="nothing was changed"):
        await replace_in_place(["http://127.0.0.1:1"], peer_url=url)
