"""Judges a start, so that a wiped, copied or restored member cannot split its cluster.

`bootstrapping.py` collects the peers' statements, and `decision.py` compares them with the directory and the flags. It
returns an action or a refusal. A peer that was down is judged later: `survey.py` exchanges statements with it, and the
table in `rules.py` decides which of the two members must stop.

Start with "Two starts" in DESIGN.md. None of this is needed to understand Raft.
"""
