"""The store of etcd's older v2 API: a tree of directories and files, separate from the v3 keys.

It has no past versions, and keeps only the most recent events for watchers. `store.py` applies each request to
`tree.py` and notifies the watchers, so read it first.
"""
