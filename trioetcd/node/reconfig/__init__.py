"""Validation and proposal of membership changes.

`check.py` refuses a change that could cost the quorum. `changes.py` then proposes one change at a time, and repeats it
until it has an outcome, so read that first. `promotion.py` lets only a learner that has caught up become a voter.
"""
