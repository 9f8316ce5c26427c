"""`trioetcd backup`: continuous backup and point-in-time restore."""
