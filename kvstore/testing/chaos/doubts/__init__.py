"""Explains a failure of ``--check`` by the calls that faults left in doubt.

`cases` finds such calls in a recording, and `evidence` shows the few that are nearest to the
failure. Neither affects the verdict.
"""
