"""Sends the same requests to etcd and trioetcd, and compares the status, headers, body and chunks."""
