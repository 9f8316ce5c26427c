"""The file system interface, and the system calls behind it."""
