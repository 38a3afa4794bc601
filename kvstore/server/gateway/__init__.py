"""The JSON gateway: etcd's REST API under ``/v3/``, translated into calls of the gRPC router."""
