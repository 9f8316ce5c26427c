"""The messages, RPCs, errors and codecs of etcd's API. It imports only `json_text`, `slicing` and `varint`."""

__all__ = ["messages"]
