"""The operator's mistakes, simulated through the real start and join code (``sim --mistakes``)."""
