"""The HTML report of a run under faults, which chaos and the simulation share."""
