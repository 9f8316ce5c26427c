"""TLS for listeners, peer connections and the client library.

    server, listener, client    secure a connection and apply etcd's rules on who may connect
    handshake, secure_socket    socket I/O: TLS replaces the socket, so requests take the same path as in plaintext
    session, openssl            the protocol state of a connection, without I/O
    contexts, files             configuration, loaded from files and reloaded when they change
    verification                certificate chains, by Go's rules
    certificate, names          the fields of a certificate; host name and peer address checks

Connections use pyOpenSSL, because the standard `ssl` module has no verification callback and so cannot accept the
certificates that etcd accepts. pyOpenSSL is slow to import, so `contexts` is imported only when TLS is configured.

Read `session.py` first for the protocol, or `verification.py` for the rules about certificates.
"""
