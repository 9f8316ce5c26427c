"""The services of etcd's v3 API, with one method per RPC, which all front ends share.

`registry.py` maps each RPC to its method, and wraps it in the checks of `admission.py`. A method validates its request,
and then either proposes it to Raft or reads the local store once that is known to be current. Services know nothing of
gRPC or JSON.

Read `kv.py` first. Locks and elections store nothing of their own: `concurrency.py` builds both from keys, leases and
watches.
"""
