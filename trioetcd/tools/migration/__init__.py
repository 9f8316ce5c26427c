"""Creates a member's data directory on the real disk from etcd's files or a snapshot, before any member runs.

`importing.py` fills a new directory, and `in_place.py` uses it to convert the directory that etcd left behind.
`pending_restore.py` exchanges a member's data for a snapshot in the same way.
"""
