"""Channel options that bypass the shell's HTTP proxy, for servers started without `Cluster`."""

DIRECT = (("grpc.enable_http_proxy", 0),)
