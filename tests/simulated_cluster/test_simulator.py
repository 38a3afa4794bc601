"""The cluster keeps its promises under faults. tests/jepsen shows that the checks can fail."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from jepsen.simulator.plan import Plan
from jepsen.simulator.simulator import run
from kvstore.server.scheduling.scheduler import Work

ROOT = Path(__file__).parents[2]
SEEDS = 200
"""More: ``make sim SEEDS=1000``."""
MUST_OCCUR = {
    "crash", "crash_all", "partition", "one_way", "isolate_leader", "transfer", "pause",
    "slow_disk", "bad_network", "heal", "snapshot made", "snapshot installed", "Compaction",
    "key expired", "renewal", "LeaseRevoke", "Txn succeeded", "Txn failed", "watch progress",
    "watch overtaken by compaction", "full comparison",
    "renewal of a checkpointed lease", "renewal through a follower", "partial", "disk_fails",
    "died: fsync failed", "defragmented", "Watch ended: etcdserver: no leader",
    "request in parts", "restarted as planned", "etcdserver: request is too large",
    "member added", "learner added", "learner promoted", "member removed", "member updated",
    "member is dead", "member is frozen", "member has a hanging disk", "member has a failing disk",
    "failed member removed", "served without some members", "member started",
    "removed member stopped (applied)", "removed member stopped (told)",
    "learner added: etcdserver: too many learner members in cluster",
    "lock-service succeeded", "election succeeded", "mutex: session is expired",
    "entry paused half applied", "read beside a half applied entry",
    "commit or look in a half applied entry", *(f"deferred: {work.name.lower()}" for work in Work),
}  # fmt: skip
"""Faults and rare paths without which the seeds would prove little."""


def test_one_seed_does_something(sim_seed: int) -> None:
    outcome = run(Plan(sim_seed))
    assert outcome.counts["Put"] > 0
    assert outcome.counts["Range"] > 0
    assert outcome.counts["watch response"] > 0


@pytest.mark.long
def test_run_does_not_depend_on_the_order_of_hashes() -> None:
    def digests(hash_seed: str) -> str:
        command = (sys.executable, "-m", "jepsen", "sim", "--hash", "--seeds", "3", "--chaos", "10")
        environment = {**os.environ, "PYTHONHASHSEED": hash_seed}
        return subprocess.run(
            command, cwd=ROOT, env=environment, check=True, capture_output=True, text=True
        ).stdout

    digest = digests("1")
    assert len(digest.split()) == len(set(digest.split())) == 3
    assert digest == digests("2")


@pytest.mark.long
def test_promises_hold_under_faults() -> None:
    """JEP-01, 02, 04..09, 11 and 13, RFT-09..11, RFT-21, LSE-20, 21 and 24, WCH-22: what the
    checks look at all the time (long leases are checkpointed). Requests refused for certain never
    show, old revisions read as replayed. CLU-09, CLU-11, CLU-14, CLU-15: members and learners
    are added, promoted, updated, removed and replaced meanwhile."""
    command = ("nice", sys.executable, "-m", "jepsen", "sim", f"--seeds={SEEDS}")
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert f"{SEEDS} seeds in " in done.stdout
    assert "failed: none" in done.stdout
    missing = MUST_OCCUR - set(re.findall(r"^ +\d+ +\d+  (.*)$", done.stdout, re.MULTILINE))
    assert missing == set()
