"""Shares a member's one core among its clients.

A *client* is an authenticated user, or else an IP address. A *flow* is one connection, and belongs to the client of
its latest call. Wherever work queues up, clients take turns, and so do the flows of each client:

    work                                        mechanism
    reading sockets, starting calls, reads      a budget per client and event loop iteration (`turns.py`)
    slices, password checks, TLS handshakes     a round-robin lock (`lock.py`)
    applying writes                             a window per client (`node/consensus/waiting_writes.py`)

A client that is alone gets every iteration and every turn at a lock. Its window still applies, because a later write
cannot pass those in the log. Work is counted rather than timed, which keeps simulations repeatable.

Turns do not bound latency, because no share counts this work:

    a flood of                         makes other clients wait for
    writes to much-watched keys        the events of all those writes that are in the log
    puts of large values               the writes that are in the log
    lists of leases or of their keys   one whole list at a time
    password checks                    the two that are running, of about 70 ms each
    new connections                    the kernel's backlog, and a place under the connection limit
    watchers that catch up             the replays of other clients with about as many, if both have over 128
    disconnects                        the cleanup of the closed streams
    connections, without epoll         the parsing of one read from each of up to 256 of them
    uncached HTTP/2 headers            the decoding of 64 KiB of requests at a time

The operator can also see each client's load (`clients.py`, `ranking.py`), and limit or block a client (`limits.py`).

Read `flows.py` first, which defines clients, flows and the unit of work.
"""
