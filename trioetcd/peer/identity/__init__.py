"""Exchanges the statements that `node/identity/` judges.

A statement describes a member: its IDs, its member list, and whether it has a quorum. `fetching.py` requests one.
Before a member acts against a peer, `meetings.py` checks that each reaches the other at its peer URL, because a stale
DNS name may lead to another cluster.

Read "Two starts" in `node/identity/DESIGN.md`, and then `bootstrapping.py`, which runs at every start.
"""
