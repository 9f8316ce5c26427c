"""Adds a member to a running cluster, for `trioetcd join`, `trioetcd member replace` and embedded members."""
