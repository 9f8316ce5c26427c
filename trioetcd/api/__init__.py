"""The messages, RPCs, errors and codecs of etcd's API. It depends only on `trioetcd.varint`."""

__all__ = ["messages"]
