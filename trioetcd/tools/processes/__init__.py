"""Stops the processes that `lock` and `standby promote --switch` have started, with all that those have started.

`descendants.py` finds them and `stopping.py` stops them, so read those first. `locked_command.py` runs the command of
`lock`, and `guard.py` stops that command if `lock` itself is killed.
"""
