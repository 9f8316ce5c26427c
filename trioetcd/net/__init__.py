"""Network protocols, independent of etcd's API.

`sockets/` opens and reads connections, and `tls/` secures them. `http11/` and `http2/` run on top of either. The front
end, the peers and the client all use these packages. Each has its own introduction.
"""
