"""Runs one procedure on a fresh cluster of one server."""

import shutil
import time
from collections.abc import Sequence
from functools import partial
from pathlib import Path

from kvstore.cluster.processes.launch import wait_until
from tests.bench.repairs.fleet import Fleet
from tests.bench.repairs.outcome import Outcome
from tests.bench.repairs.procedure import SETTLE_S, Procedure
from tests.bench.repairs.recovery import await_recovery
from tests.bench.repairs.steps import POLL_S, carry_out
from tests.harness.cluster import Cluster

TIMING = ("--heartbeat-interval=100", "--election-timeout=500")
FOUNDING_S = 120.0
"""Longest wait for each part of the founding, on a busy machine."""


def run_trial(procedure: Procedure, program: Sequence[str], folder: Path) -> Outcome:
    """Leave the members' logs in `folder`, and their data too if the server has failed.

    Raises NotInTime or MemberEnded if the cluster does not start.
    """
    flags = (*TIMING, f"--strict-reconfig-check={str(procedure.strict).lower()}")
    cluster = Cluster(procedure.founders, folder, program, flags)
    try:
        fleet = Fleet(cluster)
        _found(fleet, procedure)
        outcome = await_recovery(fleet, carry_out(procedure.steps, fleet))
    finally:
        cluster.close()
    if not outcome.failed:
        for member in cluster.members:
            shutil.rmtree(member.data_dir, ignore_errors=True)
    return outcome


def _found(fleet: Fleet, procedure: Procedure) -> None:
    founders = range(procedure.founders - procedure.late_founder)
    for number in founders:
        fleet.launch(number)
    fleet.cluster.wait_ready(*founders, timeout_s=FOUNDING_S)
    wait_until(partial(fleet.put, 0, "founded"), FOUNDING_S, "the first put succeeds", POLL_S)
    wait_until(lambda: len(fleet.read_lists()) == len(founders), FOUNDING_S, "all list the members")
    if procedure.strict and procedure.founders > 1:
        time.sleep(SETTLE_S)
