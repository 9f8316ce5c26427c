from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from tests.tools.standby.rig import Pair, open_pair


@pytest.fixture
async def pair(tmp_path: Path) -> AsyncIterator[Pair]:
    async with open_pair(tmp_path) as opened:
        yield opened
