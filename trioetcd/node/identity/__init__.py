"""A running member's standing among its peers: which of them share its history, and whether it may keep serving."""
