"""Readers for etcd's bbolt database, snapshots and WAL, and a writer for its database format."""
