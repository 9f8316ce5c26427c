"""Sockets, TLS, HTTP/1.1 and HTTP/2, independent of etcd's API."""
