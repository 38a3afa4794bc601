"""Runs a user's Python programs against simulated members, in virtual time.

search       the decorator, which tries seeds until one fails
failure      shrinks a failure; `explain` tells of it, in a `timeline` with its `evidence`
tally        what the seeds that passed have tried; `workers` runs seeds in several processes
covered      brings what coverage.py measures in those processes back to the parent
settings     what pytest asks for, through `plugin`
trial        one run of the test with one seed
api          `Simulation`, which the test gets
chaos        the faults that a seed draws from the catalogue
invariants   `always` and `sometimes`; `returns` tells a computed None from no result
freezes      pauses a process in the middle of its code
process      a user's function, which can be paused, killed and cut off
channel      what grpc.aio is to that function
relay        carries a call through the proxy of `kvstore.testing.calls` to a member
members      three members of `kvstore.testing.world`, and the links between them
sandbox      virtual clocks and chance, and errors for all that would escape
life         what the threads and event loops of a process share
fibers       its threads; `executors`, `locks`, `threads` and `stalls` make them act as real ones
files        what its end does to its files; `remains` frees its memory after a kill
"""
