"""Counts each call for its client, and enforces `--client-limits-file`.

A front end charges each call once, through the interface in `charges.py`. `limiter.py` implements it, so read that
first. It refuses the call of a blocked client, and queues the call of one that is over its rate in `waiting_calls.py`.
Calls that release a lock or a lease get special treatment (`unlocking.py`), because other clients wait for them.

These limits are set by the operator. `scheduling/fairness/` shares the member among clients without any setting.
"""
