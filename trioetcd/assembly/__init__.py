"""Constructs a member and connects its layers. Nothing here runs: `nursery_server` starts the tasks.

`member.py` builds the transport, the Raft loop with its components (`components.py`), the services (`services.py`),
monitoring and the client front end, in that order.
"""
