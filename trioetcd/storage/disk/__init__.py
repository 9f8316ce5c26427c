"""The file system interface, and the system calls behind it.

The WAL and the snapshot files use only the interface in `filesystem.py`, so a simulation can replace the disk with one
that loses unsynced data. Read that first: it says what each operation makes durable. The other modules are independent
helpers, mostly for system calls that differ between platforms.
"""
