"""Turn flags and the data directory into the state from which a member starts."""
