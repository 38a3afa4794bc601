"""``--kubernetes --compare`` without a load: each write meets each fault on a copy of a sample.

In this package a *copy* is one of a sample, and a *reference* is a copy without a fault.

    phases     the order of things
    copies     a copy, its fault, and how to find its name in a text
    writes     attributes each request to a copy, and hits the one that its fault is aimed at
    parts      splits the store's state by copy
    workload   takes copies through their stages, and waits for the program
    baseline   learns the writes and states of a life without faults
    timed      injects a few faults by the clock
    faults     injects those at each write
    cohort     compares copies with their references
    passwords  compares the random values of Secrets within one copy
    remainder  compares what names no copy, once all copies are deleted
    patience   waits until they agree, or a difference is certain
    results    makes the findings and the table
"""
