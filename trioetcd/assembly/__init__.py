"""Constructs a member and connects its layers. It starts no task: `nursery_server.py` does that.

Every object receives its collaborators as arguments, so this is the place to find out what an argument really is. Read
`member.py` first. It calls one module for each nursery: `consensus.py`, `peers.py`, `background.py` and `clients.py`.
They put the objects that services and monitoring share into one `Components` record.
"""
