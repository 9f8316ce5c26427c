"""Work queues. Read `queue.py` first."""
