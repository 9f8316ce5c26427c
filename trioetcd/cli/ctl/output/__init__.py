"""Implementations of etcdctl's output formats."""
