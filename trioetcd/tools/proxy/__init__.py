"""The TCP gateway and the gRPC proxy, which give clients one address in front of a cluster.

`gateway.py` forwards connections without reading them, and needs nothing else here.

The gRPC proxy is a member's front end on top of services that forward to a cluster. Read `grpc_proxy.py` first, and
then `services.py`. Most calls pass through `upstream.py` unchanged. The proxy saves the members work in three ways: it
shares watches (`watches.py` faces the clients, and `broadcasts.py` the cluster), merges keep-alives, and caches
serializable reads.
"""
