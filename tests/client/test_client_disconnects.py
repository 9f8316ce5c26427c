"""An HTTP client that disconnects from a streamed response frees the lock of the response's generator."""

import asyncio
import gc
import socket
from contextlib import asynccontextmanager, suppress

import pytest
import uvicorn
from aiohttp import web
from aiohttp.log import server_logger
from starlette.applications import Starlette
from starlette.responses import StreamingResponse
from starlette.routing import Route

from tests.client.flavors import PATIENCE_SECONDS
from trioetcd.client import aio
from trioetcd.testing.server import MemoryServer

CHUNK = bytes(1 << 16)


@asynccontextmanager
async def serving_aiohttp(listener, stream):
    async def handle(request):
        response, chunks = web.StreamResponse(), stream()
        await response.prepare(request)
        while True:
            await response.write(await anext(chunks) if hasattr(chunks, "__anext__") else next(chunks))

    application = web.Application()
    application.router.add_get("/", handle)
    runner = web.AppRunner(application)
    await runner.setup()
    try:
        await web.SockSite(runner, listener).start()
        yield
    finally:
        await runner.cleanup()


@asynccontextmanager
async def serving_starlette(listener, stream):
    async def handle(_):
        return StreamingResponse(stream())

    server = uvicorn.Server(uvicorn.Config(Starlette(routes=[Route("/", handle)]), log_config=None, ws="none"))
    serving = asyncio.create_task(server.serve([listener]))
    try:
        yield
    finally:
        server.should_exit = True
        await serving


def streams(blocking_lock, aio_lock):
    def blocking_with():
        with blocking_lock:
            while True:
                yield CHUNK

    async def blocking_in_task():
        with blocking_lock:
            while True:
                await asyncio.sleep(0)
                yield CHUNK

    async def asyncio_with():
        async with aio_lock:
            while True:
                await asyncio.sleep(0)
                yield CHUNK

    return {one.__name__: one for one in (blocking_with, blocking_in_task, asyncio_with)}


@pytest.mark.parametrize("stream", ["blocking_with", "blocking_in_task", "asyncio_with"])
@pytest.mark.parametrize("serving", [serving_aiohttp, serving_starlette])
def test_a_disconnect_frees_the_lock(serving, stream, monkeypatch):
    async def main():
        async with (
            aio.connect(etcd.endpoints) as client,
            serving(listener, streams(blocking.lock("l"), client.lock("l"))[stream]),
        ):
            reader, writer = await asyncio.open_connection(*listener.getsockname())
            writer.write(b"GET / HTTP/1.1\r\nHost: test\r\n\r\n")
            await reader.readexactly(len(CHUNK))
            assert await client.lock("l").locked()
            writer.transport.abort()
            with suppress(TimeoutError):
                async with asyncio.timeout(PATIENCE_SECONDS):
                    while await client.lock("l").locked():
                        gc.collect()  # both frameworks leave any generator in a reference cycle
            assert not await client.lock("l").locked()

    monkeypatch.setattr(server_logger, "disabled", True)  # pytest would keep the traceback of its record
    with MemoryServer() as etcd, etcd.connect() as blocking, socket.create_server(("127.0.0.1", 0)) as listener:
        asyncio.run(main())
