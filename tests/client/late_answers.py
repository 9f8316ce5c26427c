"""A fake response that arrives when its call is cancelled."""

import trio


async def answer_when_cancelled() -> str:
    """Return a result just as the caller's deadline expires."""
    try:
        await trio.sleep_forever()
    except trio.Cancelled:
        return "came"
