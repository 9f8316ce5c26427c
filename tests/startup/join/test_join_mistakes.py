"""`join` with a peer URL or connection settings that cannot work."""

from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest
import trio

from tests.node.space.real_disks import Lines
from trioetcd.api import messages as m
from trioetcd.api.errors import Code, ErrorKind
from trioetcd.client.errors import error_of
from trioetcd.config import StartRefused, parse_url
from trioetcd.startup.join.member import run_joining


class Unused(Exception):
    """Ends a join that has passed its checks."""


async def run_for_an_hour(_config, *, stop, task_status):
    task_status.started()
    with trio.move_on_after(3600):
        await stop.wait()


async def join(connect, peer_url, *, is_new):
    """Join a cluster that only `connect` represents, and return the log."""
    cluster, log = SimpleNamespace(endpoints=["http://m1:2379"], connect=connect), Lines()
    config = SimpleNamespace(name="m2", initial_advertise_peer_urls=[parse_url(peer_url)], auto_replace=False)
    options = {"log": log.logger, "stop": trio.Event(), "task_status": trio.TASK_STATUS_IGNORED}
    await run_joining(cluster, config, is_new=is_new, run=run_for_an_hour, **options)
    return log


@pytest.mark.parametrize("own", ["localhost", "0.0.0.0", "[::]"])
@pytest.mark.parametrize("other", ["m1", "127.0.0.1", "0.0.0.0"])
async def test_a_local_peer_url_is_accepted_only_in_a_local_cluster(own, other):
    async def call(request):
        if isinstance(request, m.MemberAddRequest):
            raise Unused
        return m.MemberListResponse(members=[m.Member(ID=1, name="m1", peerURLs=[f"http://{other}:2380"])])

    @asynccontextmanager
    async def connect():
        yield SimpleNamespace(call=call)

    with pytest.RaisesGroup(pytest.RaisesExc(StartRefused, match="cannot reach") if other == "m1" else Unused):
        await join(connect, f"http://{own}:22380", is_new=True)


@pytest.mark.parametrize(
    ("error", "attempts_min", "attempts_max"),
    [
        (error_of(Code.INVALID_ARGUMENT, ErrorKind.AUTH_FAILED.message), 60, 70),
        (ValueError("the endpoint is invalid"), 60, 70),
        (error_of(Code.UNAVAILABLE, ErrorKind.NO_LEADER.message), 3600, 3601),
    ],
)
async def test_a_restarted_member_keeps_running_and_rarely_repeats_a_refused_login(
    autojump_clock, error, attempts_min, attempts_max
):
    attempts = []

    def connect():
        attempts.append(trio.current_time())
        raise error.with_traceback(None)

    log = await join(connect, "http://m2:2380", is_new=False)
    assert attempts_min <= len(attempts) <= attempts_max
    assert len(log.having("cannot confirm the promotion")) == 1
    assert len(log.having("correct the endpoints or the login")) == (attempts_max < 100)
