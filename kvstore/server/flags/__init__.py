"""Reads the server's settings from flags, ``ETCD_*`` variables or a file, and makes a `Config`.

`table` lists the flags, `sources` reads them, and `settings` converts them.
"""
