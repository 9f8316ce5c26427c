"""Durable state: the WAL, snapshots, the storage engine and the state machine. This package never uses Trio."""
