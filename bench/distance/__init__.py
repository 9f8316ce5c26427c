"""What distance costs: between the members (`members.py`), and between a client and a member (`clients.py`)."""
