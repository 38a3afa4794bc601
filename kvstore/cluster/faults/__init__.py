"""`Injection`, and the parts from which `BaseCluster` and `Cluster` build their faults."""
