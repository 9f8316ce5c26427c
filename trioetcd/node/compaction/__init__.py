"""Decides when to compact the key history, and removes it in slices."""
