"""Coordination recipes. Each is built on `AsyncClient`, which `Client` runs on threads."""
