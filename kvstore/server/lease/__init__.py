"""Leases, their keys and their expiry times. `node.lease_keeper` acts on those that are due."""
