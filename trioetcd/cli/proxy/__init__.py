"""The `gateway` and `grpc-proxy` commands."""
