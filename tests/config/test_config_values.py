import pytest

from trioetcd.config import ConfigError
from trioetcd.config.flags import FLAGS
from trioetcd.config.values import boolean, duration_seconds, integer, parse


@pytest.mark.parametrize(
    ("text", "seconds"),
    [("0", 0), ("0s", 0), ("100ms", 0.1), ("1h30m", 5400), ("1.5s", 1.5), (".5s", 0.5), ("10m", 600), ("5us", 5e-6)],
)
def test_durations_follow_go_syntax(text: str, seconds: float) -> None:
    assert duration_seconds(text) == pytest.approx(seconds)


@pytest.mark.parametrize("text", ["", "10", "s", "1x", "1 s", "-1s", "1s2", "one"])
def test_invalid_durations_are_rejected(text: str) -> None:
    with pytest.raises(ConfigError, match="duration"):
        duration_seconds(text)


@pytest.mark.parametrize("text", ["1", "t", "T", "true", "TRUE", "True"])
def test_go_style_spellings_of_true_are_accepted(text: str) -> None:
    assert boolean(text)


@pytest.mark.parametrize("text", ["0", "f", "F", "false", "FALSE", "False"])
def test_go_style_spellings_of_false_are_accepted(text: str) -> None:
    assert not boolean(text)


@pytest.mark.parametrize("text", ["", "yes", "tRUE", "2"])
def test_invalid_booleans_are_rejected(text: str) -> None:
    with pytest.raises(ConfigError, match="neither true nor false"):
        boolean(text)


def test_only_decimal_64_bit_integers_are_accepted() -> None:
    assert integer("-5") == -5
    for text in ("", "1_000", " 1", "1.0", "0x10", "9223372036854775808", "\u0661"):
        with pytest.raises(ConfigError, match="64-bit integer"):
            integer(text)


@pytest.mark.parametrize(
    ("name", "text", "ending"),
    [
        ("election-timeout", "1s", "number of milliseconds"),
        ("heartbeat-interval", "100ms", "number of milliseconds"),
        ("quota-backend-bytes", "8GB", "number of bytes"),
        ("auth-token-ttl", "5m", "number of seconds"),
        ("snapshot-count", "10k", "64-bit integer"),
    ],
)
def test_the_error_for_a_number_with_a_unit_names_the_expected_one(name, text, ending):
    with pytest.raises(ConfigError, match=f"{ending}$"):
        parse(FLAGS[name], text)
