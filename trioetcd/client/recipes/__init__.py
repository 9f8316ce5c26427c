"""Coordination recipes built on the core operations: locks, elections, queues and others."""
