"""The faults that real and simulated clusters share. Both bind these functions as methods."""
