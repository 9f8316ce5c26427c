"""The `lists` benchmark: reading a prefix."""
