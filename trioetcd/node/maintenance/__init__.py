"""The operations behind the Maintenance service: hashes, corruption checks, backups, leader transfer and downgrades.

`node/service/maintenance.py` has the RPCs and calls these modules, so start there. They are independent, except that
`corruption.py` compares the members' results of `hashing.py`.
"""
