"""``kvstore chaos --compare``: a run with faults must end in the same state as a run without.

A run without faults is a *reference*. `state` reads what a run has left in the store, `expected`
learns from the references what is random, and `findings` ties each difference to a fault.
"""
