"""A slice of the enumeration in `answers`, with the cells that have found faults."""

import pytest

from tests.cli.answer_rows import OFFLINE_GROUPS, ROWS, WITHOUT_REQUESTS
from tests.cli.answers import disturb_everywhere
from tests.setups.commands import all_commands


def test_every_command_has_a_row_or_makes_no_requests():
    commands = {name for name in all_commands() if not name.startswith(OFFLINE_GROUPS)}
    assert sorted({name.partition(" --")[0] for name in ROWS}) == sorted(commands - WITHOUT_REQUESTS)
    assert commands >= WITHOUT_REQUESTS


@pytest.mark.parametrize(
    ("name", "wire", "kind"),
    [
        ("put", "grpc", "reset after"),
        ("put --ttl", "grpc", "reset after"),
        ("lock --wait, held", "grpc", "reset after"),
        ("get", "json", "cut off"),
        ("watch", "json", "503 page"),
        ("lock", "grpc", "expired token"),
        ("lease keep-alive", "grpc", "too many requests"),
        ("make-mirror", "grpc", "late request"),
        ("endpoint health", "grpc", "too many requests"),
        ("check perf", "grpc", "too many requests"),
        ("check datascale", "grpc", "expired token"),
        ("alarm list", "grpc", "502 page"),
        ("member replace", "grpc", "too many requests"),
        ("join", "json", "reset after"),
        ("snapshot save", "grpc", "no leader"),
        ("standby unfence", "grpc", "502 page"),
        ("standby rejoin", "grpc", "reset after"),
        ("standby promote", "grpc", "frozen"),
    ],
)
def test_each_request_is_disturbed_in_turn(name, wire, kind):
    count, errors = disturb_everywhere(name, wire, kind)
    assert (count > 0, errors) == (True, [])
