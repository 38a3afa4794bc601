"""Protobuf messages of etcd's v3 API. ``proto/generate.py`` writes the ``*_pb2`` modules."""
