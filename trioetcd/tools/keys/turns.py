"""Lets one `undo` at a time write to a cluster.

Otherwise a command could put back a job that another has just put back, and that a worker has finished since.

A command has its turn while a lease with a fixed ID exists that it has granted. A lock would need a key that every user
may write, and would change the revision even if there is nothing to repair.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

import trio

from trioetcd.api.errors import ErrorKind
from trioetcd.client import Client, EtcdError, LeaseNotFound
from trioetcd.client.blocks import background

LEASE_ID: Final = int.from_bytes(b"undo")
TTL_SECONDS: Final = 15
"""A killed command delays the next one by this long."""
_RENEWAL_SECONDS: Final = 2.0
_POLL_SECONDS: Final = 0.25
_RELEASE_SECONDS: Final = 2.0


async def take_turn(
    client: Client,
    work: Callable[[], Awaitable[None]],
    *,
    while_waiting: Callable[[], Awaitable[None]],
    wait_out: Callable[[EtcdError], Awaitable[None]],
) -> None:
    """Wait for the turn, and call `work`. If the turn may have ended first, cancel that call, and start again.

    `while_waiting` is called after each attempt that finds another command. `wait_out` gets any other error of an
    attempt, and raises it unless another attempt should follow.
    """
    while True:
        # The lease lasts at least this long. Later, its ID may be another command's, so it must be left alone.
        turn = trio.CancelScope(deadline=trio.current_time() + TTL_SECONDS)
        try:
            if not await _grant(client):
                await while_waiting()
                await trio.sleep(_POLL_SECONDS)
                continue
        except EtcdError as error:
            await wait_out(error)
            continue
        try:
            with turn:
                async with background() as nursery:
                    nursery.start_soon(_renew, client, turn)
                    return await work()
        finally:
            if not turn.cancel_called:
                with trio.move_on_after(_RELEASE_SECONDS, shield=True), suppress(EtcdError):  # or it expires
                    await client.lease_revoke(LEASE_ID)


async def _grant(client: Client) -> bool:
    try:
        await client.lease_grant(TTL_SECONDS, lease_id=LEASE_ID)
    except EtcdError as error:
        if error.message != ErrorKind.LEASE_EXIST.message:
            raise
        return False
    return True


async def _renew(client: Client, turn: trio.CancelScope) -> None:
    while True:
        await trio.sleep(_RENEWAL_SECONDS)
        deadline = trio.current_time() + TTL_SECONDS
        try:
            await client.lease_keep_alive(LEASE_ID)
        except LeaseNotFound:
            return turn.cancel()
        except EtcdError:
            continue  # the turn's deadline limits the attempts
        turn.deadline = deadline
