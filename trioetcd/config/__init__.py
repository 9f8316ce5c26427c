"""Builds a validated `MemberConfig` from flags, environment variables or a configuration file.

`flags` defines the flags, `sources` resolves their precedence, and `file` reads YAML. `build` converts the resulting
strings to a `MemberConfig`, which `member` defines and validates. `url` and `values` parse individual values.

Read `member.py` first, because the rest of the server sees only its result.
"""

from trioetcd.config.errors import (
    ConfigError,
    StartRefused,
    how_to_copy,
    how_to_rejoin,
    how_to_replace,
    with_service_stop,
)
from trioetcd.config.member import InitialMember, LogConfig, MemberConfig, parse_initial_cluster
from trioetcd.config.url import (
    SCHEMES_OF_PATHS,
    SCHEMES_OF_TLS,
    Url,
    join_urls,
    parse_url,
    parse_urls,
    same_urls,
    url_keys,
    urls_except,
    urls_overlap,
)

__all__ = [
    "SCHEMES_OF_PATHS",
    "SCHEMES_OF_TLS",
    "ConfigError",
    "InitialMember",
    "LogConfig",
    "MemberConfig",
    "StartRefused",
    "Url",
    "how_to_copy",
    "how_to_rejoin",
    "how_to_replace",
    "join_urls",
    "parse_initial_cluster",
    "parse_url",
    "parse_urls",
    "same_urls",
    "url_keys",
    "urls_except",
    "urls_overlap",
    "with_service_stop",
]
