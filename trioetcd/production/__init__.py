"""The real disk, network, clocks, randomness and threads of a member, for `trioetcd serve` and for embedding.

A member reaches the machine only through its `Environment` (`node/environment.py`). `environment.py` builds the real
one from the other modules here and from `storage/disk/`, so read it first. `trioetcd.testing` builds a simulated one
for the same code.
"""
