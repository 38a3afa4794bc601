"""The faults that real and simulated clusters share. Both bind these functions as methods.

To add a fault, follow ``fail-release`` with ``git grep -l fail.release kvstore jepsen``:

1. Write the function that injects it, as in `faults.calls`.
2. Bind it as a method of `Cluster` and of `Simulation`, and skip it in `simulation.control`.
3. Add a `Kind` to `kinds.cluster_kinds`. Its script draws the arguments, and its fields tell chaos
   and `simulate` when to use it. Chaos gives a program one fault at a time; in `simulate` they
   overlap. If it causes an incident, give it a second form in `kinds.recovery_kinds`.
4. If it hits calls, let the proxy in `calls.call` apply it. If such a call never reaches a member,
   say so in `recording.calls.Call.refused`.
5. If it needs a new setting of a link, implement that in `simulation.members` too.
6. To have chaos try it early, add it to `kvstore.testing.chaos.schedule.FIRST`. Run ``make docs``.

A fault that also hits requests to kube-apiserver, such as ``cut-watch``, needs a second function in
`kube.faults`, a method of `ControlPlane`, a `Kind` in `kinds.kubernetes_kinds`, and code in
`kube.proxy`.
"""
