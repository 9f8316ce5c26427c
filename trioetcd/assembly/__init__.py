"""Constructs a member and connects its layers. It starts no task: `nursery_server.py` does that.

Every object receives its collaborators as arguments, so this is the place to find out what an argument really is. Read
`member.py` first. It builds the transport, the Raft loop with its components (`consensus.py`), the services
(`services.py`), monitoring and the client front end, in that order.
"""
