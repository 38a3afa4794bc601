"""The files of ``kvstore export``, and how ``kvstore import`` reads and writes them."""
