"""Runs the Raft core: turns requests into log entries, and committed entries into responses.

`raft/` only computes what must be saved, sent and applied. This package does that work, in separate tasks, so that a
slow disk delays neither heartbeats nor reads. A write passes through `proposals.py`, `driver.py`, `wal_writer.py` and
`applier.py`, in that order. A linearizable read waits in `reads.py`.

Read DESIGN.md and then `driver.py`. The remaining modules handle overload, lagging followers and changes of leader.
"""
