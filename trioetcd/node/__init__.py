"""The member runtime: the Trio tasks and services between the Raft core and the client front ends."""
