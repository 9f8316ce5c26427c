"""The `check` commands, which load-test a running cluster as etcdctl's do.

`perf.py` and `datascale.py` are the two commands, and `load.py` has the setup and cleanup that they share. Read
`perf.py` first. `group.py` joins them, and passes `check DIR` on to `cli/files/`.
"""
