"""Opens, creates and inspects a member's data directory.

Read `directory.py` first. It describes the files that it finds, and later carries out the decision of `startup/rules/`.
An empty directory stays untouched until then, so a refusal leaves no trace. `storage/DESIGN.md` covers recovery after
a crash. `inspection.py` serves offline commands.
"""
