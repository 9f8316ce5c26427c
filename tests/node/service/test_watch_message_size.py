"""Watch messages fit the default receive limit of gRPC clients."""

import pytest

from trioetcd.api import messages as m
from trioetcd.frontend.stream_encoding import protobuf
from trioetcd.node.calls import ANYONE
from trioetcd.testing.cluster import MemoryCluster


@pytest.mark.parametrize("from_history", [False, True], ids=["paused", "from history"])
async def test_a_watch_response_is_at_most_4_mib_unless_a_single_revision_is_larger(
    autojump_clock: object, from_history: bool
) -> None:
    create = m.WatchRequest(m.WatchCreateRequest(key=b"k", range_end=b"l", start_revision=2, prev_kv=True))
    async with MemoryCluster(1) as cluster, cluster.members[0].services.watch.open(ANYONE) as session:
        kv = cluster.members[0].services.kv
        if not from_history:
            session.handle(create)
        for number in range(0, 99, 3):
            puts = [m.PutRequest(b"k%d" % (n % 30), bytes(200_000)) for n in range(number, number + 3)]
            await kv.txn(m.TxnRequest(success=[m.RequestOp(request_put=put) for put in puts]), ANYONE)
        await kv.delete_range(m.DeleteRangeRequest(b"k", b"l"), ANYONE)
        if from_history:
            session.handle(create)
        assert (await session.receive()).delivery.created
        seen: list[int] = []
        while len(seen) < 99 + 30:
            message = await session.receive()
            revisions = [event.mod_revision for event in message.delivery.events]
            assert len(protobuf(message)) <= 4 << 20 or revisions == [35] * 30
            assert revisions[0] not in seen, "a revision must not be split across responses"
            assert message.header.revision >= revisions[-1]
            seen += revisions
        assert seen == sorted([*range(2, 35)] * 3) + [35] * 30
