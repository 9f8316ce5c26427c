"""The FastAPI service of docs/FRAMEWORKS.md, unchanged, as two workers on `virtual_etcd_aio`."""

import asyncio
import re
from contextlib import asynccontextmanager, suppress
from itertools import count
from types import ModuleType

import httpx2
import pytest

from tests.harness.servers import REPOSITORY
from trioetcd.client import EtcdError

PAGE = (REPOSITORY / "docs/FRAMEWORKS.md").read_text()
SERVICE = re.findall(r"^```python frameworks\n# service.py\n(.*?)^```$", PAGE, re.MULTILINE | re.DOTALL)[0]
FAULT_SECONDS = 30
RECOVERY_SECONDS = 25  # an abandoned leadership lasts for its TTL, and the next cleanup follows within five seconds


@asynccontextmanager
async def worker():
    service = ModuleType("service")
    exec(compile(SERVICE, "service.py", "exec", dont_inherit=True), vars(service))
    service.app.get("/in-thread")(lambda: "a def handler")

    async def with_state(scope, receive, send):  # httpx does not run the lifespan, so it lacks its state
        await service.app({**scope, "state": state}, receive, send)

    async with (
        service.app.router.lifespan_context(service.app) as state,
        httpx2.AsyncClient(transport=httpx2.ASGITransport(with_state), base_url="http://service") as http,
    ):
        yield http


@pytest.mark.etcd_seeds(20)
async def test_the_service_keeps_its_promises_under_random_faults(virtual_etcd_aio, monkeypatch):
    etcd, now, statuses = virtual_etcd_aio, asyncio.get_running_loop().time, []
    monkeypatch.setenv("ETCDCTL_ENDPOINTS", ",".join(etcd.endpoints))
    monkeypatch.setattr("logging.basicConfig", lambda **_: None)

    async def order(http):
        """Both workers ship the same orders, so they compete for the locks."""
        while (began := now()) < ends_at:
            statuses.append((number := int(began), (await http.post(f"/orders/{number}/ship")).status_code))
            assert now() - began < 20, "an outage must not occupy a worker"
            assert (await http.get("/in-thread")).json() == "a def handler"
            await asyncio.sleep(etcd.random.random())

    async def configure():
        for version in count():
            with suppress(EtcdError):
                await client.put("config/greeting", f"Hi {version}")
            await asyncio.sleep(2)
            if now() > ends_at:
                return

    async with etcd.connect(timeout=5) as client, worker() as first, worker() as second:
        ends_at = now() + FAULT_SECONDS
        async with etcd.random_faults():
            await asyncio.gather(order(first), order(second), configure())
        cleaned = (await client.get("cleaned-by")).header.revision
        await etcd.advance(RECOVERY_SECONDS)

        assert {status for _, status in statuses} <= {200, 503}
        shipped = {number for number, status in statuses if status == 200}
        assert shipped
        assert {await client.get_value(f"orders/{number}") for number in shipped} == {b"shipped"}
        assert (await client.get("cleaned-by")).kvs[0].mod_revision > cleaned
        assert (await client.get("locks/", prefix=True)).count == 0
        for http in (first, second):
            assert (await http.get("/greeting")).json().encode() == await client.get_value("config/greeting")
            assert (await http.get("/ready")).status_code == 200
            assert (await http.post("/orders/0/ship")).status_code == 200
