"""The files of ``kvstore export`` and ``kvstore import``, and the writes that import them."""
