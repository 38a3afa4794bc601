"""``kvstore chaos -- COMMAND``: test a user's program under faults.

`command` is the entry. `trial` is one run of a `plan`, in which the `injector` takes faults from
the `schedule`, and `incidents` judges between them; `copies` runs the program under a `supervisor`;
`outcome` gives the verdict; `shrink` repeats trials with fewer faults.
"""
