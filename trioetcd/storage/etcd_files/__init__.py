"""Reads etcd's own files, and writes its database format. Migration and snapshots for operators need that.

etcd keeps its state in a bbolt file, which the `bolt_*` modules read and write as sorted pairs. `state.py` converts
those pairs to our engine's records, and `state_writer.py` converts them back. The database of a stopped etcd member can
be behind its WAL, so `replay.py` applies the remaining entries.

Read `source.py` first. A running member uses this package only to stream a snapshot to an operator.
"""
