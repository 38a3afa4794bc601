"""Ports for ``kvstore local``, which derives its members' ports from one base port."""

from kvstore.testing.launch.processes import PORTS_OF_A_PROCESS, free_ports

SPAN = 22
"""From the first member's client port to the third member's peer port."""


def free_base_port():
    """Return a base port for three members, within the range that this process has reserved."""
    row = []
    for _ in range(2 * PORTS_OF_A_PROCESS):
        [port] = free_ports(1)
        row = [*row, port] if row and row[-1] == port - 1 else [port]
        if len(row) == SPAN:
            return row[0]
    raise OSError(f"no {SPAN} free ports in a row on 127.0.0.1")
