"""Counts each call for its client, and enforces `--client-limits-file`."""
