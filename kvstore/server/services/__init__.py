"""etcd's gRPC services. They check requests and reach the member through `core.Core`."""
