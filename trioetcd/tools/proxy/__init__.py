"""The TCP gateway and the gRPC proxy."""
