from pathlib import Path

import pytest

from trioetcd.config import ConfigError, MemberConfig
from trioetcd.config.auth import SIMPLE, JwtTokens, NoTokens, parse_auth_token


def test_the_auth_token_flag_accepts_simple_and_the_empty_string() -> None:
    assert parse_auth_token("simple") == SIMPLE
    assert parse_auth_token("simple,x=y") == SIMPLE, "`--auth-token simple` must ignore extra options, as in etcd"
    assert parse_auth_token("") == NoTokens()


def test_jwt_settings_are_parsed() -> None:
    assert parse_auth_token("jwt,sign-method=RS256,priv-key=a.key,pub-key=a.pub,ttl=1h30m") == JwtTokens(
        "RS256", Path("a.key"), Path("a.pub"), 5400.0
    )
    assert parse_auth_token("jwt,sign-method=ES384,pub-key=a.pub") == JwtTokens("ES384", None, Path("a.pub"), 300.0)


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("none", "'none' is not one of simple, jwt"),
        ("simple,x", "'x' is not NAME=VALUE"),
        ("jwt", "sign-method='' is not one of RS256"),
        ("jwt,sign-method=none,priv-key=k", "sign-method='none' is not one of"),
        ("jwt,sign-method=RS256", "no key is set; add priv-key=FILE"),
        ("jwt,sign-method=HS256,pub-key=k", "no key is set; add priv-key=FILE"),
        ("jwt,sign-method=RS256,priv-key=a,priv-key=b", "'priv-key=b' is not NAME=VALUE, or is a duplicate"),
        ("jwt,sign-method=RS256,priv-key=a,bogus=b", "'bogus' is not one of pub-key, priv-key, sign-method, ttl"),
        ("jwt,sign-method=RS256,priv-key=a,ttl=xyz", "'xyz' is not a duration"),
        ("jwt,sign-method=RS256,priv-key=a,ttl=0", "ttl must be 1s or more"),
    ],
)
def test_invalid_token_settings_are_rejected(text: str, reason: str) -> None:
    with pytest.raises(ConfigError, match=reason):
        parse_auth_token(text)


@pytest.mark.parametrize(("cost", "reason"), [(3, "too small; expected 4 or more"), (32, "too large; expected 31")])
def test_a_bcrypt_cost_outside_4_to_31_is_rejected(cost: int, reason: str) -> None:
    with pytest.raises(ConfigError, match=reason):
        MemberConfig(bcrypt_cost=cost)
