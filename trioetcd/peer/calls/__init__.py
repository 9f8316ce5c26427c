"""Requests between members that are not Raft messages."""
