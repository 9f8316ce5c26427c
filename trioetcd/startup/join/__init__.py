"""Adds and replaces members, for `trioetcd join`, `trioetcd member replace`, `--auto-replace` and embedding.

A new member is first added as a learner, which receives the log but does not vote. It is promoted once it has caught
up, so a member that never starts cannot cost the cluster its quorum. `membership.py` has those two steps as calls of
the client, and `member.py` runs a member through them. Read those first.

`replace.py` removes the former member last, or first if it is down or a learner. The cluster's side of all these
changes is `node/reconfig/`.
"""
