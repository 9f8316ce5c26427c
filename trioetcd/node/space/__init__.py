"""The limits on a member's space, and how it reclaims space.

`quota` enforces the configured limit on data in use with the NOSPACE alarm. `quota_monitor` warns as usage approaches
it, and disarms the alarm once usage has fallen. `disk_monitor` warns when the disks, which other programs also use, are
almost full. `defragment` returns the space of compacted history to the disk; `offline` does so for a stopped member.
`memory_monitor` warns before the index outgrows the memory. `quota_compaction` and `memory_compaction` implement
`--compact-when-full`.
"""
