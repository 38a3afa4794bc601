"""``kvstore chaos -- COMMAND``: test a user's program under faults.

`command` is the entry. `trial` is one run of a `plan`, in which the `injector` takes faults from
the `schedule`; `copies` runs the program under a `supervisor`; `outcome` judges; `shrink` repeats
trials with fewer faults.
"""
