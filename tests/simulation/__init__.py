"""Deterministic simulation of whole clusters. See tests/DESIGN.md."""
