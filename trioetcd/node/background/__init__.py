"""Small, independent tasks that keep a member healthy.

None calls another, so read them in any order. `assembly/background.py` lists every background task with its role, which
decides whether its failure stops the member (`node/supervisor.py`). `purge.py` is a typical one. Tasks that belong to a
larger subject are in that subject's package, such as `node/leases/` and `node/compaction/`.
"""
