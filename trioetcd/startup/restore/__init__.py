"""Creates a member's data directory on the real disk from etcd's files or a snapshot, before any member runs.

`restore.py` writes a new directory, and `importing.py` feeds it etcd's files. `in_place.py` uses that to convert the
directory that etcd left behind. `pending_restore.py` exchanges a member's data for a snapshot in the same way.
"""
