"""Exchanges the statements that `startup/rules/` judges.

A statement describes a member: its IDs, its member list, and whether it has a quorum. `fetching.py` requests one.
Before a member acts against a peer, `meetings.py` checks that each reaches the other at its peer URL, because a stale
DNS name may lead to another cluster.

Read "Two starts" in `startup/rules/DESIGN.md` first.
"""
