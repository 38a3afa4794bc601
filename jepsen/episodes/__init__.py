"""Episodes: short tests of a cluster at rest. A fault must change nothing that a client can read.

Under load, the next write, compaction or change of users mends most damage before anybody reads.
An episode has a single client, and stops before it looks:

    set-up     requests of many kinds, which build a state
    requests   a few more, of one to three kinds, so that the rest of the state stays untouched
    fault      one fault; a lagging member misses exactly those few requests
    survey     every member answers every read, before anything writes
    clean-up   further requests, which show whether the recovered state also behaves

With one client and no fault in flight, exactly one answer is right. `jepsen.model` computes it,
and `session` compares each answer with it. The model knows nothing of faults, which is the whole
rule.

`draws` has the requests, `faults` lists the faults, and `survey` has the reads. `episode` puts them
in order, and `runner` runs episodes until the time is up.
"""
