"""Write, read and check files of bbolt, the key-value store in which etcd keeps its data.

This package does not know etcd's buckets (`snapshot` does), and it never changes a file in
place: a database is either written once, from sorted data, or read. That is a tenth of bbolt, and
enough for the files exchanged with etcd.
"""
