"""The `check` commands, which load-test a running cluster as etcdctl's do.

`group.py` defines the group. `perf.py` and `datascale.py` each run one of the workloads in `load.py`.
"""
