"""Deterministic simulation of whole clusters. See docs/TESTING.md."""
