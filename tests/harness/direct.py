"""For grpcio's own channels to a server that no `Cluster` has exempted from the shell's proxy."""

DIRECT = (("grpc.enable_http_proxy", 0),)
