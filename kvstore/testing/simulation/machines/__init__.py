"""The simulated world: real members on virtual time, a modelled disk and a modelled network.

`kvstore.testing.simulate` runs users' programs in it, and `jepsen.simulator` checks the server in
it.
"""
