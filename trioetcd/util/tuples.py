"""Builds named tuples on hot paths."""

from typing import Final

new_tuple: Final = tuple.__new__
"""`new_tuple(HardState, (1, 2, 3))` equals `HardState(1, 2, 3)`, but needs no Python call. Pass every field."""
