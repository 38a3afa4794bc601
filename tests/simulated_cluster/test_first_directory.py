"""Why an operator cannot declare a directory a member's first (see `identity.provisional`)."""

import asyncio

import pytest

from jepsen.simulator import cli
from jepsen.simulator.operator_errors import upkeep
from jepsen.simulator.operator_errors.run import Mistakes
from jepsen.simulator.plan import Plan
from kvstore.pb import rpc_pb2
from kvstore.server.identity.founding import Founding

WAIT_S = 10.0


class WipedLateFounder(Mistakes):
    """C first starts beside A alone, and after a wipe beside B alone."""

    def __init__(self, seed):
        super().__init__(Plan(seed, mistakes=True))
        self._site.run_client = lambda random: asyncio.sleep(0)
        self.is_acknowledged = self.is_kept = False

    async def _operate(self):
        site = self._site
        upkeep.plan_founding(site, [site.new_host() for _ in range(3)])
        *founders, c = site.members
        await site.settle(founders)
        b, a = sorted(founders, key=lambda host: host.parts.member.is_leader)
        a.directory.cluster.may_fork = True  # leave it to the members to notice

        b.kill()
        a.outside._log.write_s, a.outside._log.may_finish = 0.02, False
        c.start()
        self.is_acknowledged = bool(await site.ask(a, "KV/Put", rpc_pb2.PutRequest(key=b"paid")))
        a.kill()

        c.mount(site.truth.new_directory())
        b.start(), c.start()
        await asyncio.sleep(WAIT_S)

        await site.settle()  # all three serve together, so none has noticed a fork
        found = await site.ask(a, "KV/Range", rpc_pb2.RangeRequest(key=b"paid"))
        self.is_kept = bool(rpc_pb2.RangeResponse.FromString(found).kvs)


@pytest.mark.medium
@pytest.mark.parametrize("is_declared", [False, True])
def test_only_a_whole_vote_for_a_first_start_loses_a_write_unnoticed(is_declared, monkeypatch):
    is_admitted_by = Founding._is_admitted_by

    def with_declaration(founding, own, theirs, incarnation):
        is_known = (
            theirs.recorded or theirs.logged or founding._own_id in dict(incarnation.founders)
        )
        return not is_known or is_admitted_by(founding, own, theirs, incarnation)

    if is_declared:
        monkeypatch.setattr(Founding, "_is_admitted_by", with_declaration)
    run = WipedLateFounder(seed=0)
    with cli.batch_mode():
        run.run()

    assert (run.is_acknowledged, run.is_kept) == (is_declared, not is_declared)
