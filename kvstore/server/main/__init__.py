"""Assemble, run and stop a member. Start with `process`, then read `assembly` and `wiring`."""
