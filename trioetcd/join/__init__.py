"""Adds and replaces members, for `trioetcd join`, `trioetcd member replace`, `--auto-replace` and embedding."""
