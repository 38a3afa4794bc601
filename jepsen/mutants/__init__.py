"""Deliberately broken servers, which prove that the checkers can fail.

Each mutant patches the real classes of `kvstore` and `raft` in this process, so the server has no
hooks for it. `registry` defines what a mutant is; the modules by topic contain them. `find` looks
for each with the simulation, chaos or power cuts. `__main__` starts a broken member. None of this
works in an installed release (`checkout`).

Three safeguards have no mutant. A new leader extends each lease by one election timeout, which
matters only if clocks drift. A member stores its revision for the next start, but the newest key
has the same revision. The queue of a peer connection is bounded, but only its own tests fill it.
"""
