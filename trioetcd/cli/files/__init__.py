"""Offline commands for data directories and snapshots: `utl`, `recover` and `check DIR`.

They open files directly and need no running member. `utl.py` declares the commands of etcdutl and calls the modules
that implement them, so read it first. The work itself is in `startup/files/`, `startup/restore/` and `storage/`.
"""
