"""Deliberately broken servers, which prove that the checkers can fail.

Each mutant patches the real classes of `kvstore` and `raft` in this process, so the server has no
hooks for it. `registry` defines what a mutant is; the modules by topic contain them. `find` looks
for each with the simulation, chaos or power cuts. `__main__` starts a broken member. None of this
works in an installed release (`checkout`).
"""
