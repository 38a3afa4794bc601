"""`Cluster`, which runs real members, and the faults that act on their processes."""
