"""Serves plain HTTP: the JSON form of etcd's API, and pages such as `/health` and `/metrics`.

`routes.py` maps each path to its handler, so read it first. The JSON API has the same RPCs as gRPC. `unary.py` serves
those with one response, and `streaming.py` and `websocket.py` serve the streams. The HTTP/1.1 protocol itself is in
`net/http11/`.
"""
