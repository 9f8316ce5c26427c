"""The HTTP handlers of etcd's older v2 API (`--enable-v2`), in front of the services in `node/v2/`.

v2 is a REST API with form parameters, and with its own users, errors and audit records. It shares only the clients'
limits with the v3 request path. Read the routing table in `rows.py` first, and then `keys.py`.
"""
