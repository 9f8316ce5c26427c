"""Fuzzing of the parsers for network and disk input. See docs/TESTING.md."""
