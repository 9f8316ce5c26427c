"""Offline commands for data directories and snapshots: `utl`, `recover` and `check DIR`."""
