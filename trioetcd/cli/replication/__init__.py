"""Commands that continuously copy a cluster's state: `backup` and `standby`."""
