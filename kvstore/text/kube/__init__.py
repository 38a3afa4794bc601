"""Displays Kubernetes' stored objects as YAML, and their changes field by field."""
