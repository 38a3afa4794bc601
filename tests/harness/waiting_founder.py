"""Real members in the state in which a founder has met its cluster, and cannot be admitted."""

import sys

from kvstore.server.config.config import Config
from kvstore.server.membership.ids import compute_member_id
from tests.harness.hosts import WAIT_S, Host, Hosts, start_all

HAS_MET = "This directory has met the cluster"

_DIES_ONCE_IT_HAS_DRAWN = """
import os
from kvstore.__main__ import main
from kvstore.server.bootstrap import identity_file

def save_and_die(snap_dir, identity, save=identity_file.save):
    save(snap_dir, identity)
    if identity.cluster_incarnation:
        os._exit(0)

identity_file.save = save_and_die
main()
"""


def waiting_founder(hosts: Hosts, *, has_drawn: bool = False) -> list[Host]:
    """Return a founder that waits, a member that has the key "k", and one without its disk.

    None of them runs. The founder has the lowest id, so the others would pledge to it.
    """
    members = sorted(hosts.founders(3), key=_member_id)
    founder, holder, wiped = members
    if has_drawn:
        usual = founder.member.program
        founder.member.program = (sys.executable, "-c", _DIES_ONCE_IT_HAS_DRAWN, "server")
        holder.start()
        assert founder.start().member.wait_exit(WAIT_S) == 0
        founder.member.program = usual
        holder.kill()
    start_all(holder, wiped)
    holder.client.put("k", "v")
    wiped.unmount()
    founder.start().logs("waiting for the cluster to give this member's id")
    assert ("founded the cluster without this one" in founder.log()) == has_drawn
    founder.kill()
    holder.kill()
    return members


def _member_id(host: Host) -> int:
    return compute_member_id([host.peer_url], Config().initial_cluster_token)
