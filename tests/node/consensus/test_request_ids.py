"""Request ID generation."""

from trioetcd.node.consensus.request_ids import RequestIds


def test_request_ids_increase_and_contain_the_member_id() -> None:
    ids = RequestIds(member_id=0xABCD_1234, wall_seconds=1_700_000_000.123)
    first, second = ids.next(), ids.next()
    assert second == first + 1
    assert first >> 48 == 0x1234
    later = RequestIds(member_id=0xABCD_1234, wall_seconds=1_700_000_001)
    assert later.next() > second


def test_members_with_the_same_low_id_bits_and_start_time_use_different_request_ids() -> None:
    first, second = (
        RequestIds(member_id=member_id, wall_seconds=1_700_000_000)
        for member_id in (0x8E9E_05C5_2164_694D, 0x91BC_3C39_8FB3_694D)
    )
    assert {first.next() for _ in range(1000)}.isdisjoint(second.next() for _ in range(1000))
