"""The real disk, network, clocks, randomness and threads of a member, for `trioetcd serve` and for embedding."""
