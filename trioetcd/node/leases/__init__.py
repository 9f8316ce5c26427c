"""Lease time: when a lease is renewed, and when it expires.

Which leases exist, and which keys they hold, is replicated (`storage/leases.py`). Their deadlines are not, because
members' clocks differ. Only the leader keeps deadlines, in `lessor.py`, and other members forward renewals to it.
`primary.py` confirms that this member still leads before it renews a lease. `checkpoints.py` records the remaining
time of long leases for the next leader, and `reuse.py` makes it safe for clients to reuse lease IDs.
`stopped_time.py` carries the deadlines of an embedded member to its next run.

A lease expires in `expiry.py`, so read that first: it proposes the revocation of each overdue lease. Every member
deletes the lease's keys when it applies that entry, which takes effect only in the term that proposed it.
"""
