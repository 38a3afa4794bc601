"""Ports for servers of tests that run at the same time."""

from __future__ import annotations

import subprocess
import sys

import pytest

from kvstore.cli.local_cluster.ports import client_ports
from kvstore.testing.processes import PORTS_OF_A_PROCESS, free_ports
from tests.harness.ports import free_base_port

TAKE = "from kvstore.testing.processes import free_ports; print(*free_ports(200), flush=True)"


@pytest.mark.medium
def test_processes_that_live_at_the_same_time_never_get_the_same_port() -> None:
    with subprocess.Popen(
        [sys.executable, "-c", f"{TAKE}; input()"], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as other:
        assert other.stdout is not None
        theirs = {int(port) for port in other.stdout.readline().split()}
        ours = set(free_ports(200))
        assert len(theirs) == len(ours) == 200
        assert not theirs & ours
        other.communicate(b"\n")


def test_a_port_is_not_handed_out_again_soon() -> None:
    """The member it was for may be down and come back."""
    first, second = free_ports(100), free_ports(100)
    assert not set(first) & set(second)


def test_the_ports_of_a_local_cluster_never_reach_into_the_share_of_another_process() -> None:
    """Not even when the ports that were handed out before end near the share's end."""
    for gap in range(1, 30):
        [port] = free_ports(1)
        for _ in range((-port - gap) % PORTS_OF_A_PROCESS):
            free_ports(1)
        last_peer_port = client_ports(3, free_base_port())[-1] + 1
        assert last_peer_port // PORTS_OF_A_PROCESS == port // PORTS_OF_A_PROCESS
