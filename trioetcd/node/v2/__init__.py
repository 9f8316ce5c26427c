"""The services of etcd's older v2 API (`--enable-v2`), which some programs still need. You can skip them.

The v2 API has its own tree of keys (`storage/v2/`), and its own users. It shares the Raft log, the quota and the
clients' limits with v3. `keys.py` replicates writes and serves reads and watches, so read it first. Applying an entry
must not read a clock, so requests carry their proposer's time, and the leader proposes expiry. The HTTP handlers are in
`frontend/v2/`.
"""
