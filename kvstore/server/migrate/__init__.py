"""Reads the data that earlier releases stored.

The rest of the server knows only today's formats, except where old data is replicated state.
Members stop at different log positions, and must still reach equal state, so these stay with the
code that applies entries:

- `Kind.MIGRATED_LEASE_GRANT`, and the lease rows that lack the index of their grant;
- terms without a tag (`membership.terms`), and cluster levels below `OLDEST_LEVEL`;
- the `UNNAMED` cluster incarnation, whose id the members take from the log.
"""
