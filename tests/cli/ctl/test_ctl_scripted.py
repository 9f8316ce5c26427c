"""Commands and their deadlines, tested with a client that returns scripted responses."""

import io
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from functools import partial
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
import trio
from click.testing import CliRunner, Result
from trio.testing import MockClock

from trioetcd import client as etcd
from trioetcd.api import messages as m
from trioetcd.api.errors import Code
from trioetcd.cli import main
from trioetcd.cli.ctl import command, keys
from trioetcd.cli.ctl.settings import Settings
from trioetcd.testing.server import MemoryServer


def run(*line: str, **options: object) -> Result:
    return CliRunner().invoke(main, line, **options)


@pytest.fixture(scope="module")
def server() -> Iterator[MemoryServer]:
    with MemoryServer() as server:
        yield server


@pytest.mark.parametrize("answers_again", [True, False])
def test_lease_keep_alive_retries_during_an_outage_until_the_lease_expires(
    monkeypatch: pytest.MonkeyPatch, *, answers_again: bool
) -> None:
    answers = [1, None, 1, 0] if answers_again else [1]
    asked: list[int] = []

    async def answer(_: object, lease: int) -> m.LeaseKeepAliveResponse:
        asked.append(lease)
        ttl = answers.pop(0) if answers else None
        if ttl is None:
            raise etcd.Unavailable(Code.UNAVAILABLE, "nobody is there")
        return m.LeaseKeepAliveResponse(ID=lease, TTL=ttl)

    monkeypatch.setattr("trioetcd.client.operations.lease.keep_alive", answer)
    found = run("lease", "keep-alive", "1f")
    assert found.exit_code == 0, found.output
    renewals = 2 if answers_again else 1
    assert found.stdout.splitlines() == [
        *["lease 000000000000001f keepalived with TTL(1)"] * renewals,
        "lease 000000000000001f expired or revoked.",
    ]
    assert len(asked) > renewals
    assert "nobody is there" in run("lease", "keep-alive", "1f").stderr


def test_elect_listen_prints_each_proclaimed_value(monkeypatch: pytest.MonkeyPatch) -> None:
    class Leaders:
        header = m.ResponseHeader(revision=9)

        async def __aiter__(self) -> AsyncIterator[m.KeyValue]:
            for value in (b"first", b"second"):
                yield m.KeyValue(key=b"e/1f", value=value)

    @asynccontextmanager
    async def observe(_: etcd.Election) -> AsyncIterator[Leaders]:
        yield Leaders()

    monkeypatch.setattr(etcd.Election, "observe", observe)
    found = run("elect", "-l", "e", "--endpoints=127.0.0.1:1", "--command-timeout=100ms")
    assert found.stdout.splitlines() == ["e/1f", "first", "e/1f", "second"], found.output


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> MockClock:
    """Run commands on a clock that advances only when the test moves it."""
    clock = MockClock()
    monkeypatch.setattr(trio, "run", partial(trio.run, clock=clock))
    return clock


def test_the_warning_delay_before_a_range_delete_does_not_count_towards_the_command_timeout(
    server: MemoryServer, clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def sleep(seconds: float) -> None:
        clock.jump(seconds)
        await trio.lowlevel.checkpoint()

    monkeypatch.setattr(keys, "trio", SimpleNamespace(sleep=sleep))
    found = run("del", "a", "c", "--command-timeout=1s", f"--endpoints={server.endpoints[0]}", prog_name="etcdctl")
    assert (found.exit_code, found.stdout) == (0, "0\n"), found.output
    assert clock.current_time() >= 2


def test_waiting_for_stdin_does_not_count_towards_the_command_timeout(server: MemoryServer, clock: MockClock) -> None:
    class Slow(io.BytesIO):
        def read(self, size: int | None = -1) -> bytes:
            clock.jump(60)
            return super().read(size)

    found = run("put", "k", "--command-timeout=1s", f"--endpoints={server.endpoints[0]}", input=Slow(b"value"))
    assert (found.exit_code, found.stdout) == (0, "OK\n"), found.output


async def test_a_timeout_at_a_learner_names_that_cause(server: MemoryServer) -> None:
    learner = SimpleNamespace(status=AsyncMock(return_value=m.StatusResponse(leader=1, isLearner=True)))
    settings = Settings(
        endpoints=tuple(server.endpoints),
        command_seconds=None,
        dial_seconds=60,
        write_out="simple",
        is_hex=False,
        credentials=None,
    )
    assert "is a learner" in await command._cause(learner, settings)
