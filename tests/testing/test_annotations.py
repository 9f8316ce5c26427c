"""Python evaluates annotations lazily, so those of a user's function may name types that do not exist at run time."""

import pytest

from tests.testing.projects import OURS, run_pytest

ANNOTATED = """
from typing import TYPE_CHECKING

import pytest

from trioetcd.client import aio

if TYPE_CHECKING:
    from trioetcd.testing import AioVirtualEtcd, VirtualEtcd

pytestmark = pytest.mark.etcd(size=1)

async def test_trio(virtual_etcd: VirtualEtcd):
    assert await virtual_etcd.leader() == 0

async def test_asyncio(virtual_etcd_aio: AioVirtualEtcd):
    async def main(etcd: AioVirtualEtcd = virtual_etcd_aio):
        async with aio.connect("etcd:2379") as client:
            @client.lock("job")
            async def job(etcd: AioVirtualEtcd):
                await client.transact(write)

            async def write(txn: Transaction) -> Result:
                txn.put("k", "v")

            await job(etcd)

    assert await virtual_etcd_aio.spawn(main, "a").wait() == 0
"""


@pytest.mark.process
@pytest.mark.parametrize("first_line", ["", "from __future__ import annotations"], ids=["deferred", "strings"])
def test_annotations_may_name_types_that_only_a_type_checker_imports(tmp_path, first_line):
    (tmp_path / "test_app.py").write_text(first_line + ANNOTATED)
    assert "= 2 passed in" in (output := run_pytest(tmp_path, OURS)), output
