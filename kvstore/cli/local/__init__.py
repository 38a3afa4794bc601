"""The cluster of ``kvstore local``: its ports and data, its supervisor, and its faults."""
