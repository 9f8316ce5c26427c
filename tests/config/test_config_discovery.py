"""Credentials for the discovery service."""

import pytest

from trioetcd.config.discovery import discovery_of
from trioetcd.config.sources import gather


@pytest.mark.parametrize(
    ("user", "password", "expected"), [("a:b:c", "", ("a", "b:c")), ("a", "p", ("a", "p")), ("a:b", "p", ("a:b", "p"))]
)
def test_discovery_user_is_split_into_user_and_password_unless_discovery_password_is_set(
    user: str, password: str, expected: tuple[str, str]
) -> None:
    flags = {"endpoints": "h:1", "token": "t", "user": user, "password": password}
    settings = gather({f"discovery-{name}": value for name, value in flags.items()}, {})
    assert discovery_of(settings).credentials == expected
