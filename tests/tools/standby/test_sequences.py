"""A slice of `sequences.py`."""

import pytest

from tests.tools.standby.sequences import VERBS, search


@pytest.mark.timeout(900)
def test_no_two_commands_make_two_clusters_writable_or_lose_a_write() -> None:
    reached = search("twins", 2)
    assert all(reached[f"{verb} {outcome}"] for verb in VERBS for outcome in ("succeeded", "failed"))
