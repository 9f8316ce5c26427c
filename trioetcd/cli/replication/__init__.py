"""`trioetcd standby`, and the runtime and monitoring that it shares with `trioetcd backup`."""
