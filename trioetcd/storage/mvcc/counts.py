"""Store operation counters for metrics, counted the same way as in etcd."""


class OpCounts:
    """Operation counts since process start. They are not replicated and survive snapshot installation.

    `ranges` counts range reads, evaluated comparisons and writes that read the previous value. `deletes` counts
    operations rather than keys. `txns` counts any request that performs more than one operation. `put_bytes` includes
    both keys and values.
    """

    __slots__ = ("compacted_keys", "deletes", "put_bytes", "puts", "ranges", "txns")

    def __init__(self) -> None:
        self.ranges = 0
        self.puts = 0
        self.deletes = 0
        self.txns = 0
        self.put_bytes = 0
        self.compacted_keys = 0
