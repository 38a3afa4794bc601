"""Finds misuse of etcd in a recording, and gives the verdict on a run.

Chaos and the simulation both call `verdict.judge`. It applies each check in `rules` to an indexed
`run`, and `control` compares lost or left-over watches and keys with a run without faults.

A process must recover from each incident within a time limit, the *patience*. A recovery that only
a later fault triggers does not count. Checks use sorted indexes, as a run can have 500,000 calls.
"""
