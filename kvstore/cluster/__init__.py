"""Runs real members on this machine. Start with `cluster.Cluster`.

processes    starts programs, and ensures that none outlives its owner
credentials  certificates, users, and calls as root
recording    what the proxies saw of a run
proxies      stand between members, and in front of them
members      the members' addresses, health and membership
faults       the actions that break a cluster, with explicit arguments
kubernetes   a control plane on such a cluster
"""
