"""Explains a failure of a program or of ``--check`` by the calls that faults left in doubt.

`cases` finds such calls in a recording, and `evidence` shows the few that are nearest to the
failure. `named_keys` shows the calls on a key that the program has named. None affects the verdict.
"""
