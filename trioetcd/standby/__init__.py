"""Standby clusters, promotion and continuous backup. This code runs outside the members, as a client.

    source --> Replicator --> Changes --+--> StandbySession --> Standby RPC --> storage/standby.py
                                        +--> backup segments --> restore

`storage/changes.py` defines the changes, and replays them for both a standby and a restore.
"""
