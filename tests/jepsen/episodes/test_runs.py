"""Whole runs of episodes: their verdicts, what they print, and the commands that repeat them."""

import os
import re
import shlex
import signal
from collections import Counter
from itertools import count
from pathlib import Path

import pytest

from jepsen.episodes import faults, outcomes, runner, transport
from jepsen.episodes.draws.base import RequestKind
from jepsen.episodes.episode import Episode, fault_of
from jepsen.episodes.outcomes import Unanswered, Violation
from jepsen.report import harm, headline
from kvstore.cluster.recording.records import Validity
from kvstore.testing import wait_until
from tests.cluster.proxies.nft import why_not
from tests.harness.chaos import chaos, chaos_here, start
from tests.harness.etcd_programs import etcd_binary
from tests.jepsen.episodes.sessions import flags
from tests.jepsen.refusing import UNEXPLAINED, Refusal

SEED = 1
SHORT_ROUNDS = ["--size=1", "--seconds=4", "--fault-seconds=0.1", f"--seed={SEED}"]


def first_episode_with(kind):
    return next(number for number in count(1) if fault_of(SEED, number, 3) is kind)


def run_instead_of_an_episode(directory, monkeypatch, run, **settings):
    """Return the verdict and the printed text."""
    monkeypatch.setattr(Episode, "run", run)
    said = []
    chosen = {"seconds": 0, "size": 1, "flags": flags(), **settings}
    return runner.run(runner.Settings(SEED, directory=directory, **chosen), said.append), said


def test_only_a_variable_that_members_inherit_leaves_the_episodes_out(monkeypatch):
    monkeypatch.setenv("ETCD_CONFIG_FILE", "of-another-cluster.yml")
    assert runner.obstacle(()) == ""
    monkeypatch.setenv("ETCD_MAX_LEARNERS", "2")
    assert "--max-learners" in runner.obstacle(())


def test_an_episode_without_its_seed_is_a_usage_error(tmp_path):
    code, output = chaos_here(tmp_path, "--episode=1")
    assert (code, "--episode needs the --seed" in output) == (2, True)


@pytest.mark.parametrize("seed", range(5))
def test_the_episodes_of_one_pass_have_every_fault(seed):
    episodes = sum(kind.weight for kind in faults.FAULTS)
    assert {fault_of(seed, number + 1, 3) for number in range(episodes)} == {*faults.FAULTS}
    of_two = {fault_of(seed, number + 1, 2).name for number in range(episodes)}
    survived = {"kill", "kill-all", "interrupt-start", "terminate", "move-leader", "rollback"}
    assert of_two == {"no-fault", *survived}


def test_every_kind_of_finding_of_an_episode_is_ranked():
    kinds = {text for name, text in vars(outcomes).items() if re.fullmatch("[A-Z][A-Z_]+", name)}
    assert outcomes.CHANGED in kinds
    assert kinds - harm.RANKED.keys() == set()


@pytest.mark.parametrize(
    ("given", "named"),
    [
        (("--auto-compaction-retention=1h",), "compacts by itself"),
        (("--quota-backend-bytes", "1000000"), "--quota-backend-bytes"),
        (("--max-learners=0",), "--max-learners"),
        (("--max-txn-keys=1000",), "--max-txn-keys"),
        (("--max-txn-ops=4",), "--max-txn-ops"),
        (("--auto-compaction-retention=0", "--max-txn-ops=200"), ""),
    ],
)
def test_episodes_are_left_out_only_under_flags_that_would_make_them_blame_the_server(given, named):
    why = runner.obstacle(given)
    assert named in why
    assert bool(why) == bool(named)


@pytest.mark.long
@pytest.mark.parametrize("secure", [[], ["--tls", "--user=app:pw"]], ids=["plain", "secure"])
@pytest.mark.parametrize("kind", faults.FAULTS, ids=lambda kind: kind.name)
def test_kvstore_passes_an_episode_of_each_fault(kind, secure, tmp_path):
    words = [f"--seed={SEED}", f"--episode={first_episode_with(kind)}", *secure]
    code, output = chaos_here(tmp_path, *words)
    assert (code, f"1 episode passed (1 {kind.name})" in output) == (0, True), output


@pytest.mark.long
def test_a_finding_is_printed_at_once_and_its_command_repeats_only_its_episode(tmp_path):
    refusal, server = Refusal(tmp_path / "refusal"), tmp_path / "server"
    refusal.begin("Lease/LeaseLeases", UNEXPLAINED)
    server.write_text(f'#!/bin/sh\nexec {shlex.join(refusal.program)} "$@"\n')
    server.chmod(0o755)
    code, output = chaos(tmp_path / "first", f"--binary={server}", *SHORT_ROUNDS)
    before_rounds = output.partition("starting the cluster")[0]
    [found] = re.findall(r"FOUND (wrongly refused: LeaseLeases .*)", before_rounds)
    narrower = shlex.split(re.search("narrow: .*kvstore chaos (.*)", before_rounds)[1])
    assert code == 1
    assert narrower[1] in (tmp_path / "first" / "report.html").read_text()
    code, output = chaos(tmp_path / "second", *narrower)
    assert (code, f"FOUND {found}" in output) == (1, True), output
    assert "injecting faults" not in output
    assert "narrow:" not in output


@pytest.mark.long
def test_episodes_show_that_etcd_applies_a_refused_transaction(tmp_path):
    def say(text):
        if f"FOUND {outcomes.APPLIED}" in text:
            raise Found(text)

    class Found(BaseException):
        pass

    options = {"program": (str(etcd_binary("etcd")),)}
    with pytest.raises(Found, match=r"Txn .* refused with .* required revision"):
        runner.run(runner.Settings(SEED, 300, tmp_path, cluster_options=options), say)


@pytest.mark.medium
@pytest.mark.parametrize(
    "chosen", ["--workloads=set", pytest.param("--faults=pause", marks=pytest.mark.long)]
)
def test_a_run_with_chosen_faults_or_workloads_has_no_episodes(chosen, tmp_path):
    assert chaos_here(tmp_path, "--episode=1", "--seed=1", chosen)[0] == 2
    _, output = chaos_here(tmp_path, *SHORT_ROUNDS, "--seconds=1", "--clients=1", chosen)
    assert "injecting faults" in output
    assert "episode" not in output.replace(str(tmp_path), "")


@pytest.mark.long
def test_a_run_that_must_leave_out_the_episodes_says_so_beside_its_verdict(tmp_path):
    flag = "--flags=--auto-compaction-retention=1h"
    _, output = chaos_here(tmp_path, *SHORT_ROUNDS, "--seconds=2", "--clients=1", flag)
    assert "injecting faults | 2 s left" in output
    assert "\nNo episodes ran: a cluster that compacts by itself" in output


@pytest.mark.medium
def test_episodes_run_in_a_network_namespace_too(tmp_path):
    if why := why_not():
        pytest.skip(why)
    words = ["--network=namespaces", "--size=1", "--episode=1", "--seed=1"]
    code, output = chaos(tmp_path, *words, env=os.environ)  # `why_not` may have added to PATH
    assert (code, "1 episode passed" in output) == (0, True), output


@pytest.mark.medium
def test_a_crash_is_a_finding_even_if_the_fault_would_start_the_member_again(tmp_path, monkeypatch):
    def crash_before_a_kill(episode):
        crash = RequestKind("crash", lambda draws: draws.session.cluster.members[0].kill(), 0)
        episode._inject(faults.KILL, 0, [crash])

    verdict, _ = run_instead_of_an_episode(tmp_path, monkeypatch, crash_before_a_kill, only=1)
    assert [finding.kind for finding in verdict.findings] == [outcomes.MEMBER_ENDED]


@pytest.mark.medium
def test_the_finding_of_a_crash_shows_the_read_that_caused_it(tmp_path, monkeypatch):
    send = transport.send

    def crash_at_a_read(route, rpc, request):
        if rpc == "KV/Range":
            route.cluster.members[route.member].kill()
        return send(route, rpc, request)

    def read(episode):
        monkeypatch.setattr(transport, "send", crash_at_a_read)
        episode._session.call(0, "KV/Range", {"key": b"fatal"})

    verdict, said = run_instead_of_an_episode(tmp_path, monkeypatch, read, only=1)
    assert [finding.kind for finding in verdict.findings] == [outcomes.MEMBER_ENDED]
    assert 'Range {key: "fatal"} on m0, which got no answer' in said[0]


@pytest.mark.medium
@pytest.mark.parametrize(
    ("is_steady", "validity"), [(True, Validity.INVALID), (False, Validity.UNKNOWN)]
)
def test_a_repeated_timeout_is_a_finding_only_if_the_cluster_was_otherwise_well(
    is_steady, validity, tmp_path, monkeypatch
):
    def time_out(episode):
        raise Unanswered("KV/Put", "Put timed out", is_steady=is_steady)

    verdict, said = run_instead_of_an_episode(tmp_path, monkeypatch, time_out, only=1)
    assert verdict.validity is validity
    assert ("1 had no result" in said[-1]) == (not is_steady)


@pytest.mark.medium
def test_a_single_timeout_is_no_finding(tmp_path, monkeypatch):
    failures = [Unanswered("KV/Put", "Put timed out", is_steady=True)]

    def time_out_once(episode):
        if failures:
            raise failures.pop()

    verdict, said = run_instead_of_an_episode(tmp_path, monkeypatch, time_out_once, only=1)
    assert verdict.validity is Validity.VALID
    assert "Put timed out" in said[-1]


@pytest.mark.medium
def test_a_run_in_which_a_call_never_succeeded_is_unknown(tmp_path, monkeypatch):
    def send_in_vain(episode):
        episode._session.tally.unanswered["KV/Put"] += 1
        episode._session.tally.refused["KV/Put"] += 1

    verdict, _ = run_instead_of_an_episode(tmp_path, monkeypatch, send_in_vain, only=1)
    assert (verdict.validity, "KV/Put" in verdict.note) == (Validity.UNKNOWN, True)


@pytest.mark.medium
def test_a_run_whose_time_is_up_goes_on_until_each_fault_has_had_two_episodes(
    tmp_path, monkeypatch
):
    ran = []

    def run(episode):
        if episode.fault.name == "rollback":
            raise outcomes.Unavailable("etcdutl is missing")
        ran.append(episode.fault.name)

    verdict, _ = run_instead_of_an_episode(tmp_path, monkeypatch, run, owes_episodes=True)
    assert {*ran} == {kind.name for kind in faults.possible(1)} - {"rollback"}
    assert min(Counter(ran).values()) >= 2
    assert verdict.validity is Validity.VALID


@pytest.mark.medium
def test_the_verdicts_line_names_the_owed_episodes_for_which_time_ran_out(tmp_path, monkeypatch):
    def run(episode):
        if episode.fault is faults.KILL:
            raise Unanswered("KV/Put", "Put timed out", is_steady=False)

    def overtime_s(run):
        return runner.OWED_S if run._owed() == ["kill"] else 0

    monkeypatch.setattr(runner._Run, "_overtime_s", overtime_s)
    verdict, _ = run_instead_of_an_episode(tmp_path, monkeypatch, run, owes_episodes=True)
    assert headline.sentence([verdict]) == (
        "Unknown: no check failed, but the run is not conclusive"
        " (time ran out before enough episodes of kill)."
    )
    assert float(verdict.remedy["seconds"]) > runner.OWED_S


@pytest.mark.medium
def test_one_bug_is_printed_once_and_keeps_the_data_of_one_cluster(tmp_path, monkeypatch):
    def fail(episode):
        raise Violation(outcomes.WRONG_ANSWER, "Put got nonsense", "KV/Put")

    monkeypatch.setattr(runner._Run, "_is_over", lambda run: run._failures.total() >= 4)
    verdict, said = run_instead_of_an_episode(tmp_path, monkeypatch, fail)
    assert len(verdict.findings) == sum("FOUND" in text for text in said) == 1
    assert "failed, with 1 distinct finding" in said[-1]
    [kept] = tmp_path.iterdir()
    assert (kept / runner.STEPS).exists()


@pytest.mark.medium
@pytest.mark.parametrize("started", range(1, runner.CLUSTERS + 1))
def test_an_interrupt_while_the_threads_start_ends_the_episodes(started, tmp_path, monkeypatch):
    numbers = count(1)
    were_stopped = []

    class InterruptedPool(runner.ThreadPoolExecutor):
        def submit(self, *arguments):
            job = super().submit(*arguments)
            if next(numbers) == started:
                raise KeyboardInterrupt
            return job

    def wait_for_the_stop(episode):
        were_stopped.append(episode._session.stop.wait(60))

    monkeypatch.setattr(runner, "ThreadPoolExecutor", InterruptedPool)
    with pytest.raises(KeyboardInterrupt):
        run_instead_of_an_episode(tmp_path, monkeypatch, wait_for_the_stop)
    assert all(were_stopped)


@pytest.mark.medium
def test_an_interrupt_during_the_episodes_leaves_no_member(tmp_path):
    def members():
        lines = []
        for path in Path("/proc").glob("[0-9]*/cmdline"):
            try:
                lines.append(path.read_bytes())
            except OSError:
                continue
        return sum(bytes(tmp_path / "members") in line for line in lines)

    with start(tmp_path, "--size=1") as process:
        try:
            wait_until(lambda: members() >= runner.CLUSTERS, 120, "the clusters run")
            process.send_signal(signal.SIGINT)
            output, _ = process.communicate(timeout=120)
        finally:
            process.kill()
    assert (process.returncode, "Traceback" in output, members()) == (130, False, 0), output
