"""Shares a member's one core among its clients.

A *client* is an authenticated user, or else an IP address. A *flow* is one connection, and belongs to the client of
its latest call. Wherever work queues up, clients take turns, and so do the flows of each client:

    work                                        mechanism
    reading sockets, starting calls, reads      a budget per client and event loop iteration (`turns.py`)
    slices, password checks, TLS handshakes     a round-robin lock (`lock.py`)
    applying writes                             a window per client (`node/consensus/waiting_writes.py`)

All three are work-conserving, so a client that is alone gets the whole member. Work is counted rather than timed, which
keeps simulations repeatable.

The operator can also see each client's load (`clients.py`), and limit or block a client (`limits.py`).
"""
