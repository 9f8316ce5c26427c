"""Parsing and formatting that match Go's standard library, where etcd's clients can observe the difference."""
