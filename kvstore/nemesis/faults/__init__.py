"""The scripts of all faults, by what they break, and the tools that they use.

`basic`, `recovery` and `program` also run in `simulate`. The others need real processes.
"""
