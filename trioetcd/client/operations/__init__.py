"""The client's basic operations: keys, transactions, leases, watches and snapshots.

`calls.py` has one method for each RPC, so read it first. A method converts its arguments (`keys.py`, `values.py`), and
sends the request through `client/transport/`. `lease.py` and `watch.py` add what a single call cannot do: a lease that
is renewed for as long as its block runs, and a watch that resumes after a failover. `client/recipes/` builds on these.
"""
