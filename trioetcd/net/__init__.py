"""Network protocols, independent of etcd's API.

`sockets/` opens and reads connections, and `tls/` secures them. `http11/` runs on top of either. `http2/` has no I/O,
so its callers move its bytes. The front end and the client use all four, and the peers all but HTTP/2. Each has its own
introduction.
"""
