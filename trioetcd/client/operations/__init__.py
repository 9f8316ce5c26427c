"""The client's basic operations: keys, transactions, leases, watches and snapshots."""
