"""The v3 API services, with one method per RPC, shared by all front ends."""
