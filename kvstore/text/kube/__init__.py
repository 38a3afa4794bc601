"""Kubernetes' stored objects for people: as YAML, and as changes of fields."""
