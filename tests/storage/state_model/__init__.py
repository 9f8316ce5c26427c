"""Compares the state machine with a model while all of its sliced work is interleaved at random."""
