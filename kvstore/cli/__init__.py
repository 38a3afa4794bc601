"""The ``kvstore`` command: its subcommands, the server's flags and the local cluster."""
