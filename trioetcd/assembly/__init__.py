"""Constructs a member and connects its layers. Nothing here runs: `nursery_server.py` starts the tasks.

Every object receives its collaborators as arguments, so this is the place to find out what an argument really is.
`member.py` builds the transport, the Raft loop with its components (`components.py`), the services (`services.py`),
monitoring and the client front end, in that order.
"""
