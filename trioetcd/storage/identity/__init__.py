"""The random IDs that tell one cluster's data from another's, even if both have the same names and flags.

An *origin* identifies a Raft group, and a *branch* one leader's term. `history.py` defines and compares them, so read
it first. `lineage.py` replicates them together with each member's directory ID. `claims.py` has the few numbers from it
that accompany every request between members. `startup/rules/DESIGN.md` explains what they protect against.
"""
