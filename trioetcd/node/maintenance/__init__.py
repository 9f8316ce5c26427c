"""Maintenance: hashes and corruption checks, snapshots for operators, leader transfer, downgrades."""
