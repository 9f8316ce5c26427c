"""Calls that were admitted together, and waited for their results, stay within the limit on unread responses."""

import h2.settings
import pytest
import trio

from tests.frontend.grpc.rig import GrpcClient
from tests.node.auth.auth_calls import ask
from tests.node.limits.limited import limited
from trioetcd.api import messages as m

RANGE = "/etcdserverpb.KV/Range"


@pytest.mark.parametrize("limits", ["", "default: {calls-per-second: 10}"], ids=["for a quorum", "for the rate"])
async def test_reads_that_waited_are_not_answered_while_too_much_is_unread(
    autojump_clock, tmp_path, monkeypatch, limits
):
    monkeypatch.setattr("trioetcd.frontend.grpc.backpressure.UNREAD_BYTES_MAX", 200_000)
    async with limited(tmp_path, limits, size=3) as world:
        await ask(world.member, m.PutRequest(key=b"k", value=bytes(60_000)))
        client = GrpcClient(await world.dial("10.0.0.1"), takes_data=False)
        world.nursery.start_soon(client.run)
        calls = [client.prepare(RANGE, m.RangeRequest(key=b"k"), end=True) for _ in range(30)]
        await client.flush()
        await trio.sleep(3)
        assert 200_000 < world.client("10.0.0.1").sent_bytes < 65_535 + 200_000 + 61_000
        client.h2.update_settings({h2.settings.SettingCodes.INITIAL_WINDOW_SIZE: 1 << 30})
        client.h2.increment_flow_control_window(1 << 30)
        await client.flush()
        await client.until(lambda: all(client.answers[call].has_ended for call in calls))
        assert {client.answers[call].status for call in calls} == {(0, "")}
