"""The messages, RPCs and errors of etcd's API, which the server and the client share. It performs no I/O.

Each message is a dataclass in `messages/`, declared with the field types of `schema.py`. `proto_codec/` and
`json_codec/` generate their encoders and decoders from those declarations. `services.py` lists the RPCs with their
messages and paths, so read it first. `errors.py` has the exact texts that etcd's clients match on.
"""

__all__ = ["messages"]
