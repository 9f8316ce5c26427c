"""Turns a configuration into a member that is ready to run.

files/        opens and creates the data directory
rules/        judges whether the member may start; its DESIGN.md traces a restart and a wiped disk
restore/      replaces the data with a snapshot, or converts etcd's
discovery/    finds the members that the flags do not list
join/         adds the member to a running cluster
"""
