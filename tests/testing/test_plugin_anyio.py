"""`virtual_etcd` runs its tests itself, even where anyio's plugin would like to."""

import os
import subprocess
import sys

import pytest

pytestmark = pytest.mark.process

PROJECT = """
import anyio, pytest

async def put(virtual_etcd):
    async with virtual_etcd.connect() as client:
        await client.put("k", "v")

@pytest.mark.anyio
async def test_marked(virtual_etcd):
    await put(virtual_etcd)

async def test_marked_by_conftest(virtual_etcd):
    await put(virtual_etcd)

@pytest.mark.anyio
async def test_without_the_fixture():
    await anyio.sleep(0)
"""
CONFTEST = """
def pytest_collection_modifyitems(items):
    for item in items:
        item.add_marker("anyio")
"""


@pytest.mark.parametrize("order", [1, -1], ids=["anyio-first", "anyio-last"])
def test_virtual_etcd_works_whether_the_anyio_plugin_loads_first_or_last(order, tmp_path):
    (tmp_path / "test_app.py").write_text(PROJECT)
    (tmp_path / "conftest.py").write_text(CONFTEST)
    plugins = ["-panyio.pytest_plugin", "-ptrioetcd.testing.fixtures"][::order]
    environment = os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [sys.executable, "-m", "pytest", *plugins]
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
    assert " 6 passed in " in done.stdout, done.stdout + done.stderr
