"""The command ``kvstore chaos``, which tests either the server or a program."""
