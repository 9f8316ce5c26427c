"""The doubling delay that retries share."""

from trioetcd.util.delays import DoublingDelay


def test_a_delay_doubles_up_to_its_limit_and_starts_again_after_a_reset() -> None:
    delay = DoublingDelay(1, 5)
    assert [delay.next_seconds() for _ in range(5)] == [1, 2, 4, 5, 5]
    delay.reset()
    assert [delay.next_seconds() for _ in range(2)] == [1, 2]
