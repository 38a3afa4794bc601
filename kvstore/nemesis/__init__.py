"""All faults that are drawn at random, and the code that injects them.

kind        a fault: its script, and what the schedules must know about it
scene       what a script acts on; `real_scene` adds what only real members allow
faults      the scripts
catalogue   the faults by name, and the default mixes
script_run  runs one script on real members
driver      begins, holds and ends the faults of a run, and heals the cluster

The callers decide which fault comes when. docs/internals/making-a-change.md has the recipe.
"""
