"""Fuzzing of the parsers for network and disk input. See tests/DESIGN.md."""
