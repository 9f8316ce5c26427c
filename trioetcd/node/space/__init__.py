"""The two limits on a member's space, and how it reclaims space.

quota.py           the configured limit on live data and history, and the NOSPACE alarm that enforces it
quota_monitor.py   warns as usage approaches the quota, and disarms NOSPACE once usage has fallen
disk_monitor.py    measures what is left on the disks, which other programs also use, and warns when it is low
defragment.py      returns the space of compacted history to the disk
    offline.py         does that for a stopped member
"""
