"""Repairs that go wrong halfway, on real members of any release."""

import resource
from contextlib import suppress

from kvstore.client import Client, ClientError
from kvstore.testing import wait_until
from tests.harness.hosts import WAIT_S, add_voter

NO_COMMITS = "--backend-batch-interval=1h"


def _leader_first(members):
    leader_id = members[0].answers().client.status().leader
    return sorted(members, key=lambda host: members[0].id_of(host) != leader_id)


def remove_failing_member(hosts, members):
    """Add a voter to three, and ask to remove one whose disk then fails. Return the other two, and
    the new one, which has not started."""
    members[0].client.put("paid", "yes")
    new = add_voter(hosts, "m4", members)
    leader, failing, other = _leader_first(members)
    failing_id = leader.id_of(failing)
    failing.answers().client.defragment()  # so that its next write is the removal
    resource.prlimit(failing.member.process.pid, resource.RLIMIT_FSIZE, (1, 1))

    def ask():
        with Client(leader.endpoint, timeout_s=2) as client, suppress(ClientError):
            client.remove_member(failing_id)
        return not failing.member.running

    wait_until(ask, WAIT_S, "the disk fails")
    return [leader, other], new


def remove_leader_of_two_and_crash(members):
    """Return the removed member, which has stored its removal, and the other, which has crashed
    before it could. Both are down."""
    for host in members:
        host.stop()
    for host in members:
        host.start(NO_COMMITS, "--strict-reconfig-check=false")
    removed, remaining = _leader_first([host.serves() for host in members])
    removed.client.put("paid", "yes")
    removed.client.remove_member(removed.id_of(removed))
    remaining.kill()
    removed.stop()
    return removed, remaining
