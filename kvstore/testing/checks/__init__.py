"""Finds misuse of etcd in a recording, and gives the verdict on a run.

verdict     `judge`, which chaos and the simulation both call
rules       one file for each check
finding     what a check reports
run         the recording with the indexes that checks share
spans       finds the last use of a range of keys

Every check takes time and memory in proportion to the recording, apart from sorting.
"""
