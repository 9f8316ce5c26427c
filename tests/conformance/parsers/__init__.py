"""Compares the parsers of flags, member lists, YAML, PEM and `txn` input with those of etcd 3.7."""
