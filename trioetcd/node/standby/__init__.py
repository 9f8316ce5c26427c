"""The work of a standby's members during a resync: installing the snapshot."""
