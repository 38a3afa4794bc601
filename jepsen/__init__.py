"""Tests a server under faults, and checks that it kept its promises.

`simulator` runs a cluster in one process on virtual time, from one seed. `runner` and `power` run
real processes with real clients. All of them share the workloads, the history format, the checkers
and the report. `kvstore.nemesis` has the faults on real processes.
"""
