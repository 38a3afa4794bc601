"""``kvstore chaos -- COMMAND``: test a user's program under faults.

Start reading at `series`, which chooses the trials, and at `trial`. A *trial* is one run of a
`Plan`, and a *copy* is one process of the program. `injector` injects the faults from `schedule`,
`aiming` those at calls, `incidents` runs the checks between them, and `outcome` gives the verdict.
`control` reruns a trial without faults, and `shrink` with fewer.
"""
