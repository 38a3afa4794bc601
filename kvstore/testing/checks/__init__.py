"""Finds misuse of etcd in a recording, and gives the verdict on a run.

verdict     `judge`, which chaos and the simulation both call
rules       one file for each check
finding     what a check reports
patience    the time that a process has to answer an incident
absence     a program that was gone or silent for most of the faults
calm        how long a run goes on after healing
run         the recording with the indexes that checks share
leased_keys how long each of them lasted
reloads     whether a process started afresh after a lost watch
control     compares watches and leased keys with a run without faults
terms       who held each Lease of Kubernetes
writes      which requests to kube-apiserver are a controller's work
futile      requests to kube-apiserver that never worked
spans       finds the first use of a range of keys

A check judges each incident by what follows it within the patience. What a later fault makes the
process do is no excuse. Checks use sorted indexes, because a run can have 500,000 calls.
"""
