"""The command line of ``kvstore chaos -- COMMAND``. `jepsen.cli` adds the test of the server."""
