"""Puts keys back into a running cluster, for `import`, `undo` and `backup restore-prefix`.

    a file (lines) ---+
    from_history -----+--> spool --> rules --> writer
    from_backup ------+

Keys that are put back need their space twice, as history and as new keys. If that exceeds a quota, a compaction
discards the history before the last key is back. Holding the history would only refuse the writes. So every source is
read to its end, and is safe in a file, before the first write.

`selection.py` says which keys a repair covers, and `jobs.py` keeps finished jobs out of it. `undo` also predicts the
compaction that its writes cause (`endangered.py`), and waits for other commands (`turns.py`).

`export.py` writes such a file. `import` also reads etcdctl's output (`key_dump.py`) and a mapping (`key_map.py`).
`folders.py` lists keys for `ls` and `du`.
"""
