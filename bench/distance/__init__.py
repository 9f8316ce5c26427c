"""The cost of distance between members (`members.py`), and to a client (`clients.py`, `real_link.py`)."""
