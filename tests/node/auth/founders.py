"""Simulated members that have an initial root password, and the clients that check them."""

from contextlib import asynccontextmanager, suppress
from random import Random

import trio

from tests.harness.mistakes import try_start
from trioetcd.api import messages as m
from trioetcd.client import AuthFailed, EtcdError
from trioetcd.config.root_password import RootPassword
from trioetcd.testing.member import open_client

PASSWORD = "secret"
SET_UP_REVISION = 4
"""The auth revision after exactly one setup."""


def with_password(text=PASSWORD):
    """Return the settings of a member that has the flag."""
    return {"initial_root_password": RootPassword(origin="THE-FLAG", text=text), "bcrypt_cost": 4}


def with_file(path):
    return {"initial_root_password": RootPassword(origin=f"THE-FLAG={path}", path=path), "bcrypt_cost": 4}


def as_root(cluster, member, password=PASSWORD):
    credentials = ("root", password)
    return open_client(cluster.network, [member.client_url], Random(0), credentials=credentials, retry_seconds=10)


async def accepts(member, password):
    try:
        await member.client.call(m.AuthenticateRequest(name="root", password=password))
    except AuthFailed:
        return False
    return True


async def is_open(member):
    """Return whether a member that serves does so without a login."""
    try:
        await member.client.get("key")
    except EtcdError as error:
        if "user name is empty" not in error.message:
            raise
        return False
    return True


@asynccontextmanager
async def knocking(cluster):
    """Yield a function that starts members, and sends each a read without a login as soon as it listens.

    The read needs no quorum, and waits for the first moment at which the member serves. It must never succeed.
    """
    served = []

    async def knock(member):
        async with open_client(cluster.network, [member.client_url], Random(0)) as client:
            with suppress(EtcdError):  # the member refuses the read, or goes down
                await client.get("key", serializable=True)
                served.append(member.name)

    async def start_one(member):
        await try_start(member)
        knocks.start_soon(knock, member)

    async def start(*members):
        async with trio.open_nursery() as starting:
            for member in members:
                if member.is_down:
                    starting.start_soon(start_one, member)

    async with trio.open_nursery() as knocks:
        yield start
        knocks.cancel_scope.cancel()
    assert not served, f"{set(served)} served a request without a login"
