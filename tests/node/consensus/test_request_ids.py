"""Request ID generation."""

from __future__ import annotations

from trioetcd.node.consensus.request_ids import RequestIds


def test_request_ids_increase_and_contain_the_member_id() -> None:
    ids = RequestIds(member_id=0xABCD_1234, wall_seconds=1_700_000_000.123)
    first, second = ids.next(), ids.next()
    assert second == first + 1
    assert first >> 48 == 0x1234
    later = RequestIds(member_id=0xABCD_1234, wall_seconds=1_700_000_001)
    assert later.next() > second
