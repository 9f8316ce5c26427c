"""A list is split at commas before it is parsed, which can cut a password in two."""

import pytest

from trioetcd.config import ConfigError
from trioetcd.config.member import parse_initial_cluster
from trioetcd.config.url import parse_urls


@pytest.mark.parametrize(("parse", "prefix"), [(parse_urls, ""), (parse_initial_cluster, "m1=")])
@pytest.mark.parametrize("password", ["SECRET", "SECRET,SECRET", "SECRET,SECRET,SECRET", "SECRET,a=SECRET"])
def test_the_refusal_shows_no_part_of_the_password(parse, prefix, password) -> None:
    with pytest.raises(ConfigError, match="must not contain a user name") as refusal:
        parse(f"{prefix}http://user:{password}@host:2380")
    assert "SECRET" not in str(refusal.value)
