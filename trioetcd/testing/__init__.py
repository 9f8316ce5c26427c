"""In-process clusters with simulated disks and networks, for application tests and for trioetcd's own.

fixtures        the pytest plugin
server          MemoryServer: a cluster behind loopback ports, for any client library
virtual         VirtualEtcd: the same faults inside a Trio event loop
simulation      simulate: run a function on virtual time with a seeded scheduler
cluster         MemoryCluster: members on simulated machines, with access to their internals
member          MemoryMember: one member of such a cluster
network, disk   the simulated network and file system, and their faults
engines         the storage engine on a simulated disk
watch_recorder  records the events that watchers receive, and the true history
watch_checks    checks the watch guarantees against those records
"""

__all__: list[str] = []
