"""Turns a configuration into a member that is ready to run.

Read `steps.py` first. It is the ordered table of every step, which `serve`, `join` and `embed` all walk. The steps are
short functions in `exchanging.py`, `resolving.py` and `opening.py`, and the subpackages do their work:

files/        opens and creates the data directory
rules/        judges whether the member may start; its DESIGN.md traces a restart and a wiped disk
restore/      replaces the data with a snapshot, or converts etcd's
discovery/    finds the members that the flags do not list
join/         adds the member to a running cluster
"""
