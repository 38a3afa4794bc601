"""The members of a test cluster: their addresses, health, membership, logs and clients."""
