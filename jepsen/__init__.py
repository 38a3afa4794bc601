"""Fault injection: break a cluster on purpose and check that it kept its promises.

`jepsen.sim` simulates a cluster in one process on virtual time, from one seed. `jepsen.chaos` and
`jepsen.power` run real processes with real clients. All of them share the workloads, the history
format, the checkers and the report. `jepsen.programs` tests users' programs.
"""
