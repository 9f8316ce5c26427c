"""Process-level support for a member: signals, systemd, memory locking and log files."""
