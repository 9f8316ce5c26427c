"""The runtime around the Raft core: the Raft loop, proposals, apply and linearizable reads."""
