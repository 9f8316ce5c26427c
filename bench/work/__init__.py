"""Counts the work that members do for each kind of request, instead of timing it. See `report.py`."""
