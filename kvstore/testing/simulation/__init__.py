"""Runs a user's Python programs against simulated members, in virtual time.

search       the decorator, which tries seeds until one fails
failure      shrinks a failure; `explain` describes it, in a `timeline` with its `evidence`
tally        what the seeds that passed have tried; `workers` runs seeds in several processes
covered      brings what coverage.py measures in those processes back to the parent
settings     the options from pytest, set by `plugin`
trial        one run of the test with one seed
api          `Simulation`, which the test gets
chaos        the faults that a seed draws from the catalogue
invariants   `always` and `sometimes`; `returns` tells a computed None from no result
freezes      pauses a process in the middle of its code
world        a run's processes: each is a user's function, which can be paused, killed and cut off
channel      replaces grpc.aio for that function
relay        carries a call through the proxy of `kvstore.cluster.proxies.rpcs` to a member
members      three members on simulated `machines`, and the links between them
sandbox      virtual clocks, seeded randomness, and errors for real sockets and processes
event_loop   a process's event loops, and the state that they and its threads share
fibers       simulated threads, with `executors`, `locks`, `threads` and `stalls`
files        releases a process's files at its exit; `remains` frees its memory after a kill
"""
