"""Floods by a heavy client, and the calls of a light one. `bench stress` times them, and `tests/bench` counts."""
