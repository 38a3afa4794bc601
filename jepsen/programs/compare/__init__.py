"""``kvstore chaos --compare``: the state after faults must be that of a run without any.

A run without faults is a *reference*. `state` reads what a run has left in the store, `expected`
learns from the references what is random, and `findings` ties each difference to a fault.
"""
