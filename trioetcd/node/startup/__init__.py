"""Member startup: recovering, creating and restoring data directories."""
