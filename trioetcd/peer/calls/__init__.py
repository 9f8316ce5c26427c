"""Requests between members that are not Raft messages.

Some calls can only be served by the leader, such as lease renewals and promotions, so a follower forwards them. Others
fetch something from a particular member, such as its hash or its status. Each is an HTTP request to a peer URL, sent
with `requests.py`. `peer/listener.py` has the routes. `promotion.py` is a short example of both sides, so read it
first.
"""
