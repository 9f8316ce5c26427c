"""Coordination built from keys, leases and watches: locks, elections, queues, mirrors and others.

A recipe uses only etcd's ordinary calls, so it also works on etcd. Locks and elections share one mechanism, in
`key_queue.py`: each contender writes a leased key, the oldest key wins, and the others wait for their predecessor's
deletion. Read that first, or `barrier.py` for the smallest recipe. The other recipes are independent of each other.
"""
