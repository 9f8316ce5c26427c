"""Turns a data directory, or the lack of one, into a member that is ready to run.

A start has three steps: `run_member` calls the first, and `start_checks.py` the others. `directory.py` opens the files
and describes what it found. `decision.py` compares that with the flags and the peers' statements, and returns an action
or a refusal. `directory.py` then carries the action out. An empty directory stays untouched until that last step, so a
refusal leaves no trace.

Read `directory.py` first. `node/identity/DESIGN.md` traces a restart and a wiped disk through these steps, and
`storage/DESIGN.md` covers recovery after a crash. `restore.py` and `inspection.py` serve offline commands.
"""
