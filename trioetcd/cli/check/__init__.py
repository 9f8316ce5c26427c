"""The `check` commands, which load-test a cluster."""
