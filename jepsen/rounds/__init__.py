"""The clients that load a real cluster during rounds of faults, and the checks between rounds."""
