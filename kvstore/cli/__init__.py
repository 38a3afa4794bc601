"""The ``kvstore`` command: etcdctl's subcommands and our own, such as the local cluster."""
