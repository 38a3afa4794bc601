"""The recording of a program's run under faults, in chaos and in the simulation alike.

records       faults and samples, which runs that test the server have too
calls         one call, with its request (`api.operations`), watches and renewals
requests      the verb and the resource in a request to kube-apiserver
run           the `Recording`: processes, the store's events and the faults
recorder      collects the recording, within a bound
file          saves the recording
key_history   who wrote each version of a key, and who held each lock
unanswered    which call made a revision, if that call got no response
causes        which faults have affected a process
"""
