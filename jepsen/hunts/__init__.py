"""Hunts: one directed experiment on real processes for each known bug of etcd.

A hunt creates the one situation in which its bug shows, a bounded number of times. It judges what
clients saw with a checker from `jepsen.checkers`, or by the promise that it names. Random faults
belong in `jepsen.rounds`.
"""
