"""Describes what a member is doing, for an operator who is debugging it.

These modules produce the text of log lines and debug pages, and never affect a request. Read them in any order.
`task_tree.py` renders `/debug/tasks`, and `slow_work.py` logs slow fsyncs and applies. Continuous measurements are in
`node/monitoring/`.
"""
