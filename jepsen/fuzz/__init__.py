"""Coverage-guided fuzzing of every decoder of untrusted bytes.

`table` lists the decoders, `attempt` defines a failure, and `cli` runs atheris. The tests replay
all seed inputs and past failures without atheris.
"""
