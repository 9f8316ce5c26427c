"""The keys, with multi-version concurrency control (MVCC): each change is kept under its revision until a compaction.

The engine stores one record per change, ordered by revision. The index maps each key to its revisions, and exists only
in memory. A read looks up revisions in the index and loads their records, so it can see any retained revision. A watch
that starts in the past reads the records in order. The source calls the retained changes the *MVCC history*, and the
manual the *key history*.

Read `versions.py` first, then `index.py`, `txn.py` for writes and `reader.py` for reads. Watches begin in
`watch_hub.py`. Most other modules are caches, or keep a large operation from blocking the member.
"""
