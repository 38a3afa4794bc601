"""``kvstore chaos -- COMMAND``: test a user's program under faults.

`command` is the entry. `trial` is one run, with faults from `schedule`; `copies` runs the program
under a `supervisor`; `outcome` judges; `shrink` repeats trials with fewer faults.
"""
