"""`trioetcd backup`: the flags and output of continuous backup and point-in-time restore.

`tools/backup/` does the work, and has the design. `commands.py` defines the group and `backup run`, so read it first.
The other commands never change a backup, and share the options in `reading.py`.
"""
