"""A running member: the Trio tasks and services between Raft, the storage and the front ends.

A request enters through a service in `service/`, which knows nothing of the protocol that carried it. A write becomes a
proposal in `consensus/`, which replicates it, applies it to the state machine, and returns the result. Read those two
packages first, beginning with `consensus/DESIGN.md`. The others can be read separately:

    before Raft runs       `startup/` opens the data directory, and `identity/` checks that it belongs to this cluster
    before a call runs     `limits/` counts it for its client, and `auth/` identifies its user
    in the background      `leases/` expires leases, `compaction/` discards old revisions, and `space/` watches the
                           quota, disk and memory; `background/` has the smaller tasks
    for operators          `reconfig/`, `maintenance/`, `monitoring/` and `diagnostics/`
    optional features      `standby/` and `v2/`

The modules here are shared by those packages. Nothing touches the machine except through `environment.py`, and nothing
imports the peer transport, whose interface is in `protocols.py`.
"""
