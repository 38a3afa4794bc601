"""``--kubernetes --compare`` without a load: injects each fault at each of a controller's writes.

A *sample* is an object that the user applied, and an *instance* is a numbered duplicate of it. Each
instance gets one fault, except the *references*, with which the others are compared.

    phases      runs the steps below in order
    instances   an instance, its fault, and how to find its name in a text
    writes      attributes each request to an instance, and injects the fault aimed at it
    parts       splits the store's state by instance
    workload    takes instances through their stages, and waits for the program
    baseline    learns the writes and states of each stage without faults
    timed       injects a few timed faults into the whole program
    faults      injects the faults at each write
    cohort      compares instances with their references
    passwords   compares the random values of Secrets within one instance
    remainder   compares the state that names no instance, once all instances are deleted
    patience    waits until the instances match their references, or a difference is certain
    results     makes the findings and the table
"""
