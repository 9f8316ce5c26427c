"""The bridge on which the asyncio and blocking clients run the Trio client, in a background thread.

Five ideas recur:

    Work      one call of an async function in the Trio thread
    Hold      work that enters an async context manager, such as a lock, and stays inside until it is told to leave
    block     the caller's `with` or `async with` statement. It starts a hold, and makes it leave.
    Runner    starts work for a caller, waits for it, and keeps a `BlockRecord` of each block that the caller is in
    Facade    the caller's object for an object of the Trio client, to which it has a `Handle`

No module uses one in a higher row:

    aio_runner, blocking_runner    waiting for the Trio thread, with cancellation, timeouts and Ctrl-C
    blocking_blocks                entering and leaving a blocking block, even if a signal handler raises
    facade                         forks, lost leases, and reads that need no wait
    thread, thread_lookups         the Trio thread, with its work and holds, and its lookups of host names
    caller_tasks                   the task that a caller runs in

The thread passes outcomes back in a `client.result`, and `client.statements` notices a `with` statement that was cut
short. These two are outside the package, because `client.log` and `client.misuse` need them too.

`scripts/wrappers.py` generates the public classes in `client.aio` and `client.blocking` from those of the Trio client.
A generated class `X` inherits the hand-written `XBase`, if its runner module or `facade` defines one.
"""
