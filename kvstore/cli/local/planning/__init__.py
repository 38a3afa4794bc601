"""Turns the facts about a local cluster into the next step of a start or repair, without I/O."""
