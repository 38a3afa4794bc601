"""The faults of a `Cluster`. Each is one function, which `Cluster` binds as a method."""
