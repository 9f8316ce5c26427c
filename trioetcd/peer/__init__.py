"""Carries Raft's messages, and a few other requests, between members.

`Transport.send` passes each outgoing message to the `Peer` for its recipient, which queues it for a WebSocket stream. A
`StreamReader` passes incoming messages to the member. Nothing here guarantees delivery, because Raft tolerates lost
messages.

Read DESIGN.md, and then `transport.py`, `peer.py` and `stream.py`. `calls/` and `identity/` use the same port for other
purposes, and can be skipped.
"""
