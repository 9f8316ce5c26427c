"""Continuous backup and point-in-time restore. This code runs outside the members, as a client.

    source --> Replicator --> Recording --> GenerationWriter --> Store --> Generation --> restore

`job.py` schedules the snapshots, and `archive.py` defines the format. `trioetcd.tools.standby` supplies the replicator.
`audit.py` checks that the recorded files still exist. `survey.py`, `selection.py`, `verification.py` and `changelog.py`
read generations for the other commands. `claim.py` and `takeover.py` handle a second backup on the same destination.

Read docs/BACKUP.md first, and then `job.py`. DESIGN.md has the exact rules for unusual cases.
"""
