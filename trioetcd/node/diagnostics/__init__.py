"""Describes what a member is doing, for an operator who is debugging it.

These modules produce the text of log lines and debug pages, and never affect a request. They are independent of each
other. `task_tree.py` renders `/debug/tasks`. Continuous measurements are in `node/monitoring/`.
"""
