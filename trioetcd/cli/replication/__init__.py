"""`trioetcd standby`, and the runtime and monitoring that it shares with `trioetcd backup`.

Both are long-running clients of a cluster, with a log, signals and a `/metrics` page. Read `standby.py` first. The work
itself is in `tools/standby/`.
"""
