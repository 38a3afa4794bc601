"""Each check finds its mistake in the calls of a program, and says only what it can support."""

import asyncio
import html
import re
from dataclasses import replace
from pathlib import Path

import pytest

from kvstore.cluster.recording import recorder
from kvstore.cluster.recording.records import Validity
from kvstore.cluster.recording.run import Exit, Process, Role
from kvstore.testing import simulate
from kvstore.testing.checks import after_healing
from kvstore.testing.checks.rules import CHECKS
from kvstore.testing.checks.verdict import judge
from kvstore.testing.simulation.settings import Settings, using
from tests.harness.recordings import load
from tests.testing.checks.said import said_by
from tests.testing.simulation import misuse

S = 10**9
FACTS = {
    "watch-abandoned": r'The watch of cache on prefix "jobs/" was compacted at [\d.]+ s, after'
    r' compact-watch at .* missed the events from "jobs/\d+" at revision \d+ on\.',
    "watch-gap": r"cache .* after compact-watch at .* the next one began at revision \d+\. It did"
    r' not get or read "jobs/\d+" at revision \d+',
    "list-watch-gap": r'cache .* had read there at revision \d+\. It lost "jobs/\d+" at revision',
    "lock-kept": r'The release of "job", which w\d had taken at revision \d+, failed at .* after'
    r" fail-release at .* still renewed the lease 1\d\.\d s later",
    "read-abandoned": r'A read of "rate" by web failed .* after fail at .* did not read there',
    "key-not-restored": r'"services/web" of web went .* revision 3, at .* after expire-lease at',
    "no-recovery": r'A Put of "status" by web failed .* after expire-lease .* lease not found',
    "write-without-lock": r'w\d ended .* after expire-lease .* the lock "billing", but .* wrote'
    r' "invoices/\d+" at revision \d+\..* after it could know\.',
}
TESTED_ELSEWHERE = {"two-leaders": "test_two_leaders.py", "watch-leaked": "test_control.py"}
"""The first needs kube-apiserver, which the simulation lacks, and the second a strict run."""
SIMULATED = [name for name in CHECKS if name not in TESTED_ELSEWHERE]
INCIDENTS = sorted(set(SIMULATED) - {"list-watch-gap", "write-without-lock"})


def simulated(name, *, wrong=True, **options):
    @simulate(seeds=[1], **options)
    async def test(sim):
        await misuse.SCENARIOS[name](sim, wrong)
        await asyncio.sleep(1)

    return test


def run(name, **options):
    return said_by(simulated(name, **options))


def findings(text):
    return dict(re.findall(r"(?m)^\s*((?:error|warning) [a-z-]+): (.*)", text))


def recording_of(name):
    report = Path(re.search(rf"calls: (.*)#{name}", run(name))[1])
    return load(report.with_name("recording.jsonl"))


def names(recording):
    return [found.check for found in judge(recording).found]


def test_every_check_has_a_scenario_or_a_file_of_tests():
    assert set(misuse.SCENARIOS) == set(FACTS) == set(SIMULATED)
    for name, file in TESTED_ELSEWHERE.items():
        assert name in CHECKS
        assert name in Path(__file__).with_name(file).read_text()


@pytest.mark.medium
@pytest.mark.parametrize("name", SIMULATED)
def test_a_mistake_is_named_with_its_facts(name):
    text = run(name)
    sentence = findings(text)[f"{CHECKS[name].level} {name}"]
    assert re.search(FACTS[name], sentence)
    assert f"fix: {CHECKS[name].advice}" in text
    report = Path(re.search(rf"calls: (.*)#{name}", text)[1])
    section = report.read_text().partition(f'id="{name}"')[2].partition("<h2")[0]
    assert CHECKS[name].advice in html.unescape(re.sub("</?code>", "`", section))
    targets = re.findall(r'href="#(entry-\d+)"', section)
    assert targets
    assert all(f'id="{target}"' in report.read_text() for target in targets)
    again = judge(load(report.with_name("recording.jsonl")))
    facts, counted, _ = sentence.partition(" Without faults, the program")
    assert f"{CHECKS[name].level} {name}: {facts}" in map(str, again.found)
    assert bool(counted) == (f"No control run without faults has confirmed {name}." in again.notes)


@pytest.mark.medium
@pytest.mark.parametrize("name", ["watch-abandoned", "watch-gap", "key-not-restored"])
def test_an_incident_stays_open_while_the_next_calls_are_under_way(name, monkeypatch):
    """A run ends, or goes on to its next fault, at any moment at which no incident is open."""
    is_open = []

    def judge_at_every_moment(_since, judge_now, *_bounds):
        for _ in range(200):
            yield 0.0001  # shorter than any call
            is_open.append(judge_now().awaits_recovery)

    monkeypatch.setattr(after_healing, "waits", judge_at_every_moment)

    @simulate(seeds=3)
    async def test(sim):
        await misuse.SCENARIOS[name](sim, True)

    with using(Settings()):
        test()
    assert len(is_open) == 600
    for start in (0, 200, 400):
        moments = is_open[start : start + 200]
        assert all(moments[moments.index(True) :])


@pytest.mark.medium
@pytest.mark.parametrize("name", SIMULATED)
def test_the_corrected_program_has_no_finding(name):
    assert findings(run(name, wrong=False, strict=True)) == {}


@pytest.mark.medium
@pytest.mark.parametrize("name", SIMULATED)
@pytest.mark.parametrize("strict", [False, True])
def test_only_an_error_fails_a_test_and_only_if_it_is_not_allowed(name, strict):
    simulated(name, strict=strict, allow=[name])()
    if CHECKS[name].level == "warning":
        simulated(name, strict=strict)()
    else:
        with pytest.raises(AssertionError, match=f"the checks found {name} after") as raised:
            simulated(name, strict=strict)()
        assert f"error {name}" in findings("\n".join(raised.value.__notes__))


@pytest.mark.medium
def test_a_suspicion_that_no_control_run_has_confirmed_is_unknown_and_not_invalid():
    verdict = judge(recording_of("watch-abandoned"))
    assert (verdict.validity, verdict.needs_control) == (Validity.UNKNOWN, True)
    assert verdict.doubt.checks == ("watch-abandoned",)


@pytest.mark.medium
def test_a_strict_failure_is_shrunk_to_its_fault():
    @simulate(seeds=20, strict=True)
    async def test(sim):
        sim.spawn("producer", misuse.producer)
        sim.spawn("cache", misuse.follower, after_compaction="give up")
        await asyncio.sleep(1)
        await sim.chaos(seconds=10, faults=["compact-watch", "slow", "cut-watch", "delay"])

    with pytest.raises(AssertionError, match="watch-abandoned") as raised:
        test()
    assert "fails with 1 fault: compact-watch at" in raised.value.__notes__[0]
    assert re.search(r"KVSTORE_REPLAY=\d+:compact-watch@\d+:", raised.value.__notes__[0])


@pytest.mark.medium
@pytest.mark.parametrize("how", ["count", "peek"])
def test_a_gap_after_a_read_that_may_only_fetch_the_revision_is_a_warning(how):
    @simulate(seeds=[1], strict=True)
    async def test(sim):
        await misuse.compacted(sim, after_compaction=how)

    with using(Settings()) as settings:
        test()
    assert list(findings("\n".join(settings.summaries))) == ["warning watch-gap"]


def test_repeats_are_counted():
    @simulate(seeds=[1])
    async def test(sim):
        sim.spawn("producer", misuse.producer)
        for number in range(3):
            sim.spawn(f"cache {number}", misuse.follower, after_compaction="give up")
        await asyncio.sleep(1)
        sim.compact_watch()

    assert findings(said_by(test))["error watch-abandoned"].endswith(" 2 more are like it.")


@pytest.mark.medium
def test_a_process_that_fails_after_the_test_leaves_an_open_incident_unknown():
    async def late():
        await asyncio.sleep(9)
        raise KeyError("late")

    def test(**options):
        @simulate(seeds=[1], **options)
        async def simulated(sim):
            sim.spawn("late", late)
            await misuse.SCENARIOS["watch-abandoned"](sim, True)

        simulated()

    with pytest.raises(AssertionError, match=r"proves too little: after the test, KeyError"):
        test()
    with pytest.raises(KeyError):
        test(strict=True)


def test_an_unknown_check_is_named():
    with pytest.raises(ValueError, match="allow: there is no check 'watch-gab'; try watch-gap"):
        simulate(allow=["watch-gab"])


@pytest.mark.medium
@pytest.mark.parametrize("name", INCIDENTS)
def test_no_incident_is_judged_in_a_run_that_was_cut_short(name):
    whole = recording_of(name)
    [incident] = (found.first.time for found in judge(whole).found if found.check == name)
    killed = [replace(p, exits=[Exit(incident + 2 * S, "was killed")]) for p in whole.processes]
    assert name not in names(replace(whole, processes=killed))
    assert name not in names(replace(whole, end=incident + 2 * S))
    assert name not in names(replace(whole, whole_from=incident + S))


@pytest.mark.medium
@pytest.mark.parametrize("name", INCIDENTS)
def test_an_incident_just_after_a_kill_is_not_put_down_to_the_next_start(name):
    whole = recording_of(name)
    [first] = (found.first for found in judge(whole).found if found.check == name)
    death = first.time - 1

    def killed(process):
        if process.name != first.who:
            return process
        calls = [call for call in process.calls if call.start <= death]
        return replace(process, calls=calls, exits=[Exit(death, "was killed")])

    assert names(replace(whole, processes=list(map(killed, whole.processes)))) == []


@pytest.mark.medium
@pytest.mark.parametrize("name", ["lock-kept", "key-not-restored", "write-without-lock"])
def test_nothing_is_concluded_from_events_that_are_missing(name):
    whole = recording_of(name)
    last = whole.changes[-1]
    if name == "write-without-lock":
        changes = [change for change in whole.changes if change.revision != 4]
    else:
        changes = [*whole.changes, replace(last, revision=last.revision + 2, key=b"other")]
    assert name in names(whole)
    assert name not in names(replace(whole, changes=changes))


def test_a_check_that_crashes_is_named_and_makes_the_run_unknown(monkeypatch):
    whole = recording_of("list-watch-gap")
    monkeypatch.setitem(CHECKS, "watch-gap", CHECKS["watch-gap"]._replace(find=lambda _: [None]))
    verdict = judge(whole)
    assert (verdict.validity, len(verdict.found)) == (Validity.UNKNOWN, 1)
    assert "watch-gap has crashed with AttributeError" in verdict.notes[0]
    assert judge(whole, allowed=["watch-gap"]).validity is Validity.VALID


def test_a_strict_run_is_unknown_if_calls_were_dropped_or_cannot_be_attributed():
    whole = recording_of("list-watch-gap")
    shared = Process("any copy", whole.processes[-1].calls[:1], role=Role.SHARED)
    assert judge(whole, strict=True).validity is Validity.VALID
    for part in replace(whole, whole_from=S), replace(whole, processes=[*whole.processes, shared]):
        assert judge(part).validity is Validity.VALID
        assert judge(part, strict=True).validity is Validity.UNKNOWN


@pytest.mark.medium
@pytest.mark.parametrize("name", ["watch-gap", "lock-kept", "write-without-lock"])
def test_a_full_recorder_blames_no_correct_program_and_fails_a_strict_test(name, monkeypatch):
    monkeypatch.setattr(recorder.Recorder.__init__, "__defaults__", (30,))

    async def scenario(sim):
        await misuse.SCENARIOS[name](sim, False)
        await asyncio.sleep(5)
        sim.spawn("idle", misuse.reporter, True)
        await asyncio.sleep(1)
        sim.pause("idle").heal()
        await asyncio.sleep(1)

    with using(Settings()) as settings:
        simulate(seeds=[1])(scenario)()
    assert findings("".join(settings.summaries)) == {}
    with pytest.raises(AssertionError, match=r"proves too little: .* no room for earlier calls"):
        simulate(seeds=[1], strict=True)(scenario)()


@pytest.mark.medium
@pytest.mark.parametrize("options", [(), ("-n1",), ("-s",)])
def test_pytest_shows_the_findings_of_a_test_that_passes_once(pytester, options, monkeypatch):
    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).parents[3]))
    pytester.makepyfile("""
        from kvstore.testing import simulate
        from tests.testing.simulation import misuse

        @simulate(seeds=2)
        async def test_cache(sim):
            await misuse.SCENARIOS["list-watch-gap"](sim, True)
    """)
    result = pytester.runpytest_subprocess("-W", "error", *options)
    result.assert_outcomes(passed=1)
    assert result.stdout.str().count("warning list-watch-gap: ") == 1
    assert "in 2 seeds" in result.stdout.str()
