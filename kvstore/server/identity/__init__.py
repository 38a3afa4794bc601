"""Decides which members may join, serve or must stop, without I/O (docs/internals/identity.md)."""
