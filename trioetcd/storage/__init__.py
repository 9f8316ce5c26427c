"""A member's durable state. This package is synchronous, and never uses Trio.

There are two stores. The write-ahead log in `wal/` holds Raft's entries. It is synced before a write is acknowledged,
which is what keeps that write after a power cut. The engine in `engine/` holds the result of applying the entries, and
is synced only occasionally. `machine.py` applies each committed entry: to the keys in `mvcc/`, or to the leases,
members, users or alarms.

Read DESIGN.md, which has the files, what is durable when, and a reading order.
"""
