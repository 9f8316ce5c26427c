"""The limits on a member's space, and how it reclaims space.

Three things can run out. The *quota* limits the data in use: `quota.py` raises the NOSPACE alarm, which stops writes,
and `quota_monitor.py` warns before that and disarms the alarm afterward. `disk_monitor.py` watches the *disks*, which
other programs also use. `memory_quota.py` derives a second quota from the *memory* limit. Read `quota.py` first.

`node/compaction/` frees quota and memory. `defragment.py` then returns the space to the disk, and `offline.py` does so
for a stopped member.
"""
