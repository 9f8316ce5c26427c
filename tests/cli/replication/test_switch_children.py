"""The background processes of `--switch` are stopped before the fence is lifted, and keep running otherwise."""

import os
import select
from collections.abc import Iterator
from contextlib import nullcontext
from pathlib import Path
from typing import BinaryIO

import pytest
import trio
from click.testing import CliRunner
from trio.testing import MockClock

from tests.tools.standby.rig import Intercepted, Pair, writable
from trioetcd.api.errors import Code
from trioetcd.api.standby import Action
from trioetcd.cli import main
from trioetcd.client import Unavailable
from trioetcd.testing.server import MemoryServer
from trioetcd.tools.standby.promotion import PromotionFailed
from trioetcd.tools.standby.session import StandbySession


@pytest.fixture
def endpoints() -> Iterator[list[str]]:
    with MemoryServer() as source, MemoryServer(2) as standby:  # the size changes the cluster ID
        with source.connect() as client:
            client.compact(client.put("k", "v").header.revision)
        flags = [f"--source-endpoints={source.endpoints[0]}", f"--endpoints={standby.endpoints[0]}"]
        assert CliRunner().invoke(main, ["standby", "rejoin", "--discard-local-data", *flags]).exit_code == 0
        yield flags


@pytest.fixture
def child_output(tmp_path: Path) -> Iterator[BinaryIO]:
    os.mkfifo(tmp_path / "output")
    with os.fdopen(os.open(tmp_path / "output", os.O_RDONLY | os.O_NONBLOCK), "rb", buffering=0) as pipe:
        yield pipe


async def fail_to_open(*_: object) -> None:
    raise Unavailable(Code.UNAVAILABLE, "no leader")


@pytest.mark.parametrize(
    ("status", "can_open", "outcome", "output"),
    [(1, True, "fence was lifted", b""), (0, False, "fence was lifted", b""), (0, True, "Promoted", b"running\n")],
    ids=["the switch fails", "a later step fails", "success"],
)
def test_a_child_of_the_switch_outlives_only_a_successful_promotion(
    endpoints: list[str],
    child_output: BinaryIO,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    *,
    status: int,
    can_open: bool,
    outcome: str,
    output: bytes,
) -> None:
    if not can_open:
        monkeypatch.setattr(StandbySession, "open", fail_to_open)
    child = "until [ -e finished ]; do sleep 0.05; done; echo running >&3"
    switch = f"cd '{tmp_path}'; exec 3> output; trap '' TERM; ({child}) & exit {status}"
    try:
        result = CliRunner().invoke(main, ["standby", "promote", "--fence-source", f"--switch={switch}", *endpoints])
    finally:
        (tmp_path / "finished").touch()
    assert outcome in result.output
    select.select([child_output], [], [], 30)
    assert child_output.read(100) == output


@pytest.mark.parametrize("outcome", ["fence was lifted", "stays fenced", ""])
async def test_the_switch_is_stopped_under_the_fence_and_only_if_the_standby_cannot_have_been_promoted(
    autojump_clock: MockClock, pair: Pair, outcome: str
) -> None:
    writable_at_stop = []

    async def stop_switch() -> None:
        writable_at_stop.append(await writable(pair))

    async def handle_open(request: object) -> object:
        if outcome == "stays fenced" and pair.standby.running:
            await pair.standby.members[0].kill()
        if outcome:
            await trio.sleep_forever()
        return await pair.standby_client.call(request)

    with pytest.raises(PromotionFailed, match=outcome) if outcome else nullcontext():
        await pair.promote(standby=Intercepted(pair.standby_client, Action.OPEN, handle_open), stop_switch=stop_switch)
    assert writable_at_stop == ([[]] if outcome == "fence was lifted" else [])
