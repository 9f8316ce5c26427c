"""Records a running member's identity, and compares it with its peers' claims.

Raft assumes that a member never forgets what it has saved, but operators replace disks and restore backups. Each data
directory therefore has a random ID, which the cluster records (`announcer.py`). `standing.py` refuses a peer whose IDs
contradict this member's. `startup/rules/` then decides from their statements which of the two must stop.

Start with "Two starts" in `startup/rules/DESIGN.md`. None of this is needed to understand Raft.
"""
