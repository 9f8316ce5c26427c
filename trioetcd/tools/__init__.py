"""Programs that run outside the members. Only `cli` imports them, and a member needs none of them.

`backup/` records a cluster's changes for point-in-time restores, and `standby/` copies them to a second cluster.
`proxy/` forwards clients' calls. `keys/` puts keys back. All four are clients of a cluster.
"""
