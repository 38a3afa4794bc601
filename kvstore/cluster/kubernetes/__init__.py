"""Kubernetes' control plane on a cluster of ours, and faults between it and its clients."""
