"""The work of a standby's members during a resync: checking that they are ready, and installing the snapshot."""
