"""Kubernetes' control plane on a cluster of ours."""
