"""A FastAPI service that reads its configuration from a mirror, so greetings need no request and outlast an outage.

With `trioetcd serve` running: `uvicorn --app-dir examples live_config:app`, then `curl 127.0.0.1:8000/greet/world`.
"""

import asyncio
import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import msgspec
from fastapi import FastAPI

from trioetcd.client import EtcdError
from trioetcd.client.aio import Client, connect

logger = logging.getLogger(__name__)


class Config(msgspec.Struct, forbid_unknown_fields=True):  # or a misspelled field would reset its setting
    greeting: str = "Hello"


async def follow_config(client: Client, loaded: asyncio.Event) -> None:
    while True:
        try:
            async with client.mirror("config", value_type=Config) as mirror:
                if invalid := mirror.errors.get("config"):
                    raise invalid  # a new mirror has no valid value to keep
                app.state.mirror = mirror
                loaded.set()
                await asyncio.Event().wait()  # until a final error, such as a changed password, ends the mirror
        except EtcdError as error:
            if not loaded.is_set():
                raise  # the service does not start
            logger.warning("reopening the mirror: %r", error)
            await asyncio.sleep(1)


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    async with connect() as app.state.etcd, asyncio.TaskGroup() as tasks:
        loaded = asyncio.Event()
        following = tasks.create_task(follow_config(app.state.etcd, loaded))
        await loaded.wait()
        yield
        following.cancel()


app = FastAPI(lifespan=lifespan)


@app.get("/greet/{name}")
async def greet(name: str) -> str:
    return f"{app.state.mirror.get('config', Config()).greeting}, {name}!"


@app.put("/greeting/{greeting}")
async def configure(greeting: str) -> None:
    await app.state.etcd.put("config", Config(greeting))
    await app.state.mirror.wait_synced()  # the caller's next request sees the change
