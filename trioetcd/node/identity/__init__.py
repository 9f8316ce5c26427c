"""Keeps a wiped, copied or restored member from splitting its cluster.

Raft assumes that a member never forgets what it has saved, but operators replace disks and restore backups. Each data
directory therefore has a random ID, which the cluster records (`announcer.py`). `standing.py` refuses a peer whose IDs
contradict this member's. `survey.py` then exchanges full statements with that peer, and the table in `rules.py` decides
which of the two must stop.

Start with "Two starts" in DESIGN.md. None of this is needed to understand Raft.
"""
