"""MVCC storage: every change to a key is retained under its revision until it is compacted."""
