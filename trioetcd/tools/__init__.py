"""Programs that run outside the members. Only `cli` imports them, and a member needs none of them.

They know nothing of click, and raise the errors in `errors.py` or their own.

    backup/         records a cluster's changes for point-in-time restores
    standby/        copies them to a second cluster
    proxy/          forwards clients' calls
    keys/           lists, exports and imports keys, and puts them back
    accounts/       keeps users and roles in a file
    certificates/   a small certificate authority
    processes/      stops the processes that a command has started
    batches.py      makes many small checks and calls, for all of them
"""
