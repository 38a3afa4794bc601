"""Finds misuse of etcd in a recording, and gives the verdict on a run.

Chaos and the simulation both call `verdict.judge`. It applies each check in `rules` to an indexed
`run`, and `control` compares lost or left-over watches and keys with a run without faults.

A check judges each incident by what follows it within the patience. What a later fault makes the
process do is no excuse. Checks use sorted indexes, because a run can have 500,000 calls.
"""
