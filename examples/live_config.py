"""A FastAPI service whose configuration follows etcd.

With `trioetcd serve` running:

    python examples/live_config.py http://127.0.0.1:2379
    trioetcd put config/greeting Hi
    curl http://127.0.0.1:8000/greet/world

Requests read a local mirror, so they never wait for etcd. During an outage they use the last known values.
"""

import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import uvicorn
from fastapi import FastAPI

from trioetcd.client.aio import connect


def create_app(endpoints: list[str]) -> FastAPI:
    @asynccontextmanager
    async def lifespan(app: FastAPI) -> AsyncIterator[None]:
        async with connect(endpoints) as client, client.mirror("config/", prefix=True) as app.state.config:
            yield

    app = FastAPI(lifespan=lifespan)

    @app.get("/greet/{name}")
    async def greet(name: str) -> dict[str, str | int]:
        config = app.state.config  # does not change between two awaits
        greeting = config.get("config/greeting", b"Hello").decode(errors="replace")
        return {"message": f"{greeting}, {name}!", "revision": config.revision}

    return app


if __name__ == "__main__":
    uvicorn.run(create_app(sys.argv[1:] or ["http://127.0.0.1:2379"]))
