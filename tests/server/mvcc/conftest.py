"""Fixtures: a fresh member, once on each backend."""

from tests.harness.kv_member import member  # noqa: F401
