"""A clone of a member keeps no right to the member id unless its takeover is committed."""

import asyncio

import pytest

from jepsen.simulator import cli
from jepsen.simulator.operator_errors import upkeep
from jepsen.simulator.operator_errors.run import MISTAKES, Mistakes
from jepsen.simulator.operator_errors.site import PATIENCE_S
from jepsen.simulator.plan import Plan
from kvstore.pb import rpc_pb2
from kvstore.server.identity.processes import HEAD_START_S
from kvstore.server.sockets import PEER_TIMEOUT_S
from tests.harness.sampling import rest_long

pytestmark = pytest.mark.medium

NOTICED_S = 2 * (PEER_TIMEOUT_S + HEAD_START_S)
"""Ample virtual time for a member to give up on an original and turn to its clone."""


@pytest.fixture(params=rest_long(range(2)))
def run(request, monkeypatch):
    def run(mistake, members):
        others, later = frozenset(MISTAKES), frozenset({2, 3})
        monkeypatch.setitem(MISTAKES, "own", mistake)
        plan = Plan(request.param, members=members, without=others, skip=later, mistakes=True)
        with cli.batch_mode():
            assert Mistakes(plan).run().counts["mistake: own"]

    return run


def id_of(host):
    return host.parts.member.raft.id


def leader_last(site):
    return sorted(site.members, key=lambda host: host.parts.member.is_leader)


async def show_a_clone(site, original, witness):
    """Let only one member meet a clone of another. Return the clone."""
    await asyncio.sleep(1.0)  # until the original's database has its start
    clone = site.new_host(original.command.name)
    clone.mount(site.clone(original.directory))
    site.isolate([witness, clone])
    clone.start()
    await asyncio.sleep(NOTICED_S)
    return clone


def test_an_original_that_has_returned_keeps_its_id_when_it_restarts(run):
    async def mistake(site):
        witness, original, leader = leader_last(site)
        clone = await show_a_clone(site, original, witness)
        clone.kill()
        site.hosts.links.heal()
        connected = witness.parts.transport.stats.connected
        await site.until(lambda: len(connected) == 2 and witness.leader, PATIENCE_S)
        move = rpc_pb2.MoveLeaderRequest(targetID=id_of(witness))
        await site.ask(leader, "Maintenance/MoveLeader", move)
        assert witness.parts.member.is_leader
        await asyncio.sleep(0.2)

        original.kill()
        await asyncio.sleep(NOTICED_S)

        await site.settle()

    run(mistake, members=3)


@pytest.mark.parametrize("clone_stops", rest_long([False, True]))
def test_an_id_that_was_granted_among_four_voters_makes_no_quorum_among_three(run, clone_stops):
    async def mistake(site):
        witness, original, fourth, leader = leader_last(site)
        clone = await show_a_clone(site, original, witness)
        if clone_stops:
            clone.kill()
        site.hosts.links.heal()
        site.hosts.cut(witness, original)
        for other in (original, fourth, leader):
            site.hosts.cut(clone, other)
        site.members.remove(fourth)
        await upkeep.remove_id(site, id_of(fourth))
        fourth.kill()
        await site.settle()
        site.isolate([witness, clone])
        await site.settle([original, leader])

        clone.start()
        await asyncio.sleep(NOTICED_S)

        assert not await site.read(witness)

    run(mistake, members=4)
