"""Ports for ``kvstore local``, which counts its members' ports from one."""

from kvstore.testing.launch.processes import PORTS_OF_A_PROCESS, free_ports

SPAN = 22
"""From the first member's client port to the third member's peer port."""


def free_base_port():
    """Return a port that has room for three members behind it, all in this process's share."""
    row = []
    for _ in range(2 * PORTS_OF_A_PROCESS):
        [port] = free_ports(1)
        row = [*row, port] if row and row[-1] == port - 1 else [port]
        if len(row) == SPAN:
            return row[0]
    raise OSError(f"no {SPAN} free ports in a row on 127.0.0.1")
