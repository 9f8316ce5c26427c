"""Fixtures of the tables."""

from collections.abc import Iterator

import pytest

from tests.setups.clusters import Workshop
from tests.setups.launcher import launching


@pytest.fixture(scope="module")
def workshop(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Workshop]:
    with launching(tmp_path_factory.mktemp("output")) as launcher:
        yield Workshop(launcher, tmp_path_factory.mktemp("shared"))
