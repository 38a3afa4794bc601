"""Snapshots in etcd's own file format, exchanged with etcd in both directions.

`export` writes the state of a backend as an etcd database, and `load` reads one into a backend.
`file` handles the digest after the database, and `status` summarises a file. `convert` runs the
export in a separate process, and `stream` exports to a reader that takes the data as it is made.

Snapshots that bring a slow follower up to date are different: they are the backend as it is
(`kvstore.server.storage.snapshot_stream`).
"""
