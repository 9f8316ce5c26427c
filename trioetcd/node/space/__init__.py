"""The limits on a member's space, and how it reclaims space.

Three things can run out. The *quota* limits the data in use: `quota.py` raises the NOSPACE alarm, which stops writes,
and `quota_monitor.py` warns before that and disarms the alarm afterward. `disk_monitor.py` watches the *disks*, which
other programs also use. `memory_monitor.py` warns before the index outgrows the *memory*. Read `quota.py` first.

`node/compaction/` frees quota and memory. `defragment.py` then returns the space to the disk, and `offline.py` does so
for a stopped member.
"""
