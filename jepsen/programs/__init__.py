"""``kvstore chaos -- COMMAND``: test a user's program under faults.

`command` is the entry. `trial` is one run of a `plan`, in which the `injector` takes faults from
the `schedule`, as they suit the program's `habits`, and `incidents` judges between them. `copies`
runs each of the `processes` under a `supervisor`; `readiness` and `restarts` follow their starts.
`outcome` gives the verdict, after a `control` run if the checks need one.
`shrink` repeats trials with fewer faults.
"""
