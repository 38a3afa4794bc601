"""Ports for ``kvstore local``, which derives its members' ports from one base port."""

from kvstore.cluster.processes.launch import PORTS_OF_A_PROCESS, free_ports


def free_base_port(size=3):
    """Return a base port for `size` members, within the range that this process has reserved."""
    span = 10 * (size - 1) + 2  # from the first client port to the last peer port
    row = []
    for _ in range(2 * PORTS_OF_A_PROCESS):
        [port] = free_ports(1)
        row = [*row, port] if row and row[-1] == port - 1 else [port]
        if len(row) == span:
            return row[0]
    raise OSError(f"no {span} free ports in a row on 127.0.0.1")
