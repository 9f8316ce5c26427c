"""A FastAPI service that reads its configuration from a mirror, so greetings need no request and outlast an outage.

With `trioetcd serve` running: `uvicorn --app-dir examples live_config:app`, then `curl 127.0.0.1:8000/greet/world`.
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass

from fastapi import FastAPI

from trioetcd.client.aio import connect


@dataclass
class Config:
    greeting: str = "Hello"


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    async with connect() as app.state.etcd, app.state.etcd.mirror("config", value_type=Config) as app.state.mirror:
        yield


app = FastAPI(lifespan=lifespan)


@app.get("/greet/{name}")
async def greet(name: str) -> str:
    return f"{app.state.mirror.get('config', Config()).greeting}, {name}!"


@app.put("/greeting/{greeting}")
async def configure(greeting: str) -> None:
    await app.state.etcd.put("config", Config(greeting))
    await app.state.mirror.wait_synced()  # the caller's next request sees the change
