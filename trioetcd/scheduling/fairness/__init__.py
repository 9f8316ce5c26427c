"""Shares a member's one core among its clients.

A *client* is an authenticated user, or else an IP address. A *flow* is one connection, and belongs to the client of
its latest call. Wherever work queues up, clients take turns, and so do the flows of each client:

    work                                        mechanism
    reading sockets, starting calls, reads      a budget per client and event loop iteration (`turns.py`)
    slices, password checks, TLS handshakes     a round-robin lock (`lock.py`)
    applying writes                             a window per client (`node/consensus/waiting_writes.py`)

A client that is alone gets every iteration and every turn at a lock. Its window still applies, because a later write
cannot pass those in the log. Work is counted rather than timed, which keeps simulations repeatable.

The operator can also see each client's load (`clients.py`, `ranking.py`), and limit or block a client (`limits.py`).

Read `flows.py` first, which defines clients, flows and the unit of work.
"""
