"""``kvstore chaos --strict`` finds the bug in a service that checks nothing."""

import re
import shlex
import sys
from itertools import islice, pairwise
from types import SimpleNamespace

import pytest

from jepsen.cli import arguments
from kvstore.cli.chaos.program_command import _steps_option
from kvstore.cluster.recording.records import Fault
from kvstore.nemesis.catalogue import PROGRAM_MIX, SIMULATED
from kvstore.nemesis.steps import Step
from kvstore.testing.chaos import schedule, shrink
from kvstore.testing.checks.verdict import judge
from tests.harness.chaos import chaos_here
from tests.harness.recordings import load

QUICK = ("--seed=1", "--size=1", "--fault-seconds=0.3", "--pause-seconds=0.5")
WRITER = "while :; do etcdctl put jobs/$((n += 1)) new; sleep 0.2; done &"
LOAD = "--load=while :; do etcdctl put a 1; etcdctl get --prefix workers/; sleep 0.5; done"
GRPC = f"{WRITER} etcdctl get --prefix jobs/; while :; do etcdctl watch --prefix jobs/; done"
"""It lists only once, and watches from "now" again whenever its watch is compacted."""
GATEWAY = """if True:
    import contextlib, os, ssl, threading
    from urllib.request import urlopen
    def post(path, body):
        tls = ssl.create_default_context(cafile=os.environ["ETCDCTL_CACERT"])
        return urlopen(os.environ["ETCDCTL_ENDPOINTS"] + path, body, context=tls)
    def follow():
        with contextlib.suppress(Exception):
            list(post("/v3/watch", b'{"create_request": {"key": "YQ=="}}'))
    threading.Thread(target=follow, daemon=True).start()
    while not threading.Event().wait(0.2):
        with contextlib.suppress(OSError):
            post("/v3/kv/put", b'{"key": "YQ=="}').close()
"""
"""It never replaces its watch."""


@pytest.mark.long
def test_an_error_fails_a_strict_run_over_the_gateway_with_tls(tmp_path):
    options = [*QUICK, "--strict", "--tls", "--steps=cut-watch@1"]
    code, output = chaos_here(tmp_path, *options, "--", sys.executable, "-c", GATEWAY)
    assert code == 1, output
    assert 'error watch-abandoned: The watch of the program on "a" was cut at' in output
    assert "  fix: Treat the end of a watch as an error" in output
    assert "Invalid: the checks found watch-abandoned after cut-watch at" in output
    assert [f.check for f in judge(load(tmp_path / "recording.jsonl")).found] == ["watch-abandoned"]


@pytest.mark.long
@pytest.mark.parametrize(("options", "fails"), [("", True), ("--allow watch-gap", False)])
def test_an_error_fails_a_run_that_is_not_strict_unless_it_is_allowed(tmp_path, options, fails):
    words = [*QUICK, "--fault-seconds=2", "--steps=compact-watch@1", *options.split()]
    code, output = chaos_here(
        tmp_path, *words, "--service", "--check=true", "--", "bash", "-c", GRPC
    )
    assert (code, "error watch-gap: " in output) == (int(fails), fails), output


@pytest.mark.long
def test_a_finding_is_shrunk_to_its_fault(tmp_path, monkeypatch):
    monkeypatch.setattr(shrink, "CONFIRMATIONS", 1)
    options = [*QUICK, "--strict", "--tls", "--shrink", "--steps=fail@1,cut-watch@2,delay@3"]
    code, output = chaos_here(tmp_path, *options, "--", sys.executable, "-c", GATEWAY)
    assert code == 1, output
    assert "watch-abandoned. It failed in 1 of 1 runs with only cut-watch (step 2)." in output
    assert "--steps=cut-watch@2 " in output.partition("repeat those: ")[2]


@pytest.mark.long
def test_a_stuck_lock_ends_the_run_before_another_fault_can_free_it(tmp_path):
    script = """lease() { etcdctl lease grant 2 | cut -d' ' -f2; }
        while :; do
            id=$(lease); etcdctl lease keep-alive $id & renewer=$!
            printf 'create("job") = "0"\\n\\nput job "" --lease=%s\\n\\n\\n' $id | etcdctl txn |
                grep -q SUCCESS && ! etcdctl del job || kill $renewer
            sleep 0.3
        done"""
    options = [*QUICK, "--strict", "--patience=3", "--faults=fail-release,expire-lease"]
    code, output = chaos_here(tmp_path, *options, "--", "bash", "-c", script)
    assert code == 1, output
    assert "Invalid: the checks found lock-kept after fail-release at" in output
    assert re.search(r"--steps=\S*fail-release@\d+ ", output)


@pytest.mark.long
@pytest.mark.parametrize(("patience_s", "code"), [(2, 1), (12, 0)])
def test_the_next_fault_waits_for_the_answer_or_for_the_end_of_the_patience(
    tmp_path, patience_s, code
):
    script = "etcdctl put a 1; while :; do etcdctl get a; etcdctl watch a; sleep 5; done"
    steps = ["--steps=compact-watch@1,fail@2", f"--patience={patience_s}", "--allow=list-watch-gap"]
    steps += [LOAD] * code  # a lost watch is an error only if it misses an event
    ended, output = chaos_here(tmp_path, *QUICK, "--strict", *steps, "--", "sh", "-c", script)
    assert ended == code, output
    recording = load(tmp_path / "recording.jsonl")
    if code:
        assert [fault.name for fault in recording.faults] == ["compact-watch"]
        assert "A process has 2 s to answer an incident" in output
    else:
        reads = [call for call in recording.processes[0].calls if call.method == "Range"]
        assert reads[1].start < recording.faults[1].start
        assert "No watched key changed during the faults" in output


@pytest.mark.long
@pytest.mark.parametrize(("retry", "code"), [("", 1), ("until", 0)])
def test_fail_reload_finds_a_read_that_is_tried_only_once(tmp_path, retry, code):
    read = "until etcdctl get a; do sleep 0.3; done" if retry else "etcdctl get a"
    script = f"while :; do etcdctl watch a & {read}; wait; done"
    options = [*QUICK, "--strict", "--patience=4", "--steps=fail-reload@1"]
    ended, output = chaos_here(tmp_path, *options, "--", "sh", "-c", script)
    assert (ended, "read-abandoned after fail-reload" in output) == (code, bool(code)), output


@pytest.mark.long
@pytest.mark.parametrize(("tries", "code"), [(2, 1), (100, 0)])
def test_a_failing_recovery_finds_a_registration_that_gives_up(tmp_path, tries, code):
    script = f"""for try in $(seq {tries}); do
            lease=$(etcdctl lease grant 3 | cut -d' ' -f2)
            etcdctl put workers/a up --lease=$lease && etcdctl lease keep-alive $lease &&
                exec sh -c "$0" "$0"
            sleep 0.1
        done; sleep 99"""
    options = [*QUICK, "--strict", "--patience=4", "--steps=expire-lease@1,expire-lease+fail@2"]
    options += [LOAD] * code  # a lost key is an error only if somebody looks for it
    ended, output = chaos_here(tmp_path, *options, "--", "sh", "-c", script, script)
    assert ended == code, output
    assert ("key-not-restored after expire-lease+fail" in output) == bool(code)


@pytest.mark.long
@pytest.mark.parametrize(
    ("watch", "code", "message"),
    [
        ("etcdctl watch a", 1, 'Without faults, the program keeps its watch on "a".'),
        ("timeout 8 etcdctl watch a", 0, "The control run has cleared the program"),
        ('mkdir "$0" || exit 1; etcdctl watch a', 3, "must be able to start again"),
    ],
)
def test_a_control_run_decides_whether_a_lost_watch_is_an_error(tmp_path, watch, code, message):
    script = f"while :; do etcdctl put a 1; sleep 1; done & {watch}; wait"
    options = [*QUICK, "--strict", "--patience=4", "--steps=compact-watch@1"]
    program = ["sh", "-c", script, str(tmp_path / "state")]
    ended, output = chaos_here(tmp_path / "out", *options, "--", *program)
    assert (ended, message in output) == (code, True), output


@pytest.mark.long
def test_a_run_that_is_not_strict_has_its_control_run_too(tmp_path):
    script = "while :; do etcdctl put a 1; sleep 1; done & etcdctl get a; etcdctl watch a; wait"
    options = [*QUICK, "--service", "--check=true", "--patience=4", "--steps=compact-watch@1"]
    code, output = chaos_here(tmp_path, *options, "--", "sh", "-c", script)
    assert (code, "Without faults, the program keeps its watch" in output) == (1, True), output


@pytest.mark.medium
def test_a_loss_that_only_the_user_can_judge_is_unknown_until_a_printed_command_decides(tmp_path):
    script = "while :; do etcdctl put b 1; sleep 1; done & etcdctl watch a; wait"
    options = [*QUICK, "--strict", "--patience=3", "--steps=compact-watch@1", "--user=app:s3cret"]
    code, output = chaos_here(tmp_path / "first", *options, "--", "sh", "-c", script)
    [(command, accepting)] = re.findall(
        r'(?m)^Unknown: nothing failed, but the program lost its watch on "a" for good\. That is .*'
        r"\nTo fail on that: kvstore chaos (.*)\nTo accept that: kvstore chaos (.*)",
        output,
    )
    assert code == 3
    assert "--allow=watch-abandoned" in shlex.split(accepting)
    report = (tmp_path / "first" / "report.html").read_text()
    assert re.search(r"To fail on that:.*--deny=watch-abandoned", report)
    assert "s3cret" not in report
    code, output = chaos_here(tmp_path / "second", *shlex.split(command))
    assert (code, "Invalid: the checks found watch-abandoned" in output) == (1, True), output
    assert "pass --allow watch-abandoned, and do not name it in --deny." in output


def test_the_command_that_fails_on_a_loss_leaves_out_the_faults_after_it():
    faults = [Fault("fail", [], 10, 15), Fault("cut-watch", [], 20, 20), Fault("delay", [], 30, 35)]
    steps = [(Step(number, each.name), each) for number, each in enumerate(faults, 1)]
    plan = SimpleNamespace(sweeps=False)
    outcome = SimpleNamespace(steps=steps, further=[])
    assert _steps_option(plan, outcome, until=25) == {"steps": "fail@1,cut-watch@2"}
    assert _steps_option(plan, outcome) == {"steps": "fail@1,cut-watch@2,delay@3"}


def test_denying_a_check_makes_a_run_strict():
    _, options, _ = arguments.parse(["--deny=warnings", "--allow=lock-kept", "--", "true"])
    assert options.strict
    assert ("watch-gap" in options.denied, "lock-kept" in options.denied) == (True, False)


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ("--deny watch-gaps -- true", "there is no check 'watch-gaps'; try watch-gap"),
        ("--deny lock-kept --allow lock-kept -- true", "lock-kept is both allowed and denied"),
        ("--deny warnings", "--deny works only with -- COMMAND"),
    ],
)
def test_a_wrong_use_of_deny_is_a_usage_error(words, message, capsys):
    with pytest.raises(SystemExit, match="2"):
        arguments.parse(words.split())
    assert message in capsys.readouterr().err


@pytest.mark.long
def test_the_next_fault_waits_for_the_first_renewal_of_an_expired_lease(tmp_path):
    script = """while :; do
            lease=$(etcdctl lease grant 20 | cut -d' ' -f2); etcdctl put web up --lease=$lease
            sleep 6; etcdctl lease keep-alive $lease
        done"""
    options = [*QUICK, "--strict", "--steps=expire-lease@1,delay@2"]
    _, output = chaos_here(tmp_path, *options, "--", "sh", "-c", script)
    recording = load(tmp_path / "recording.jsonl")
    puts = [call for call in recording.processes[0].calls if call.method == "Put"]
    assert puts[1].start < recording.faults[1].start, output
    assert not (tmp_path / "control").exists()


@pytest.mark.long
def test_the_load_runs_once_and_no_fault_is_aimed_at_it(tmp_path):
    writer = "echo begun; etcdctl watch a & while etcdctl put a 1; do sleep 0.1; done; exit 1"
    reader = "while :; do etcdctl get a; sleep 0.1; done"
    steps = "--steps=fail@1,kill-copy@2,pause-copy@3,cut-watch@4"
    options = [*QUICK, "--fault-seconds=1", steps, "--service", "--check=true", f"--load={writer}"]
    code, output = chaos_here(tmp_path, *options, "--", "sh", "-c", reader)
    assert code == 0, output
    assert "cut-watch skipped" in output
    assert (tmp_path / "load.log").read_text().count("begun") == 1
    calls = {each.name: each.calls for each in load(tmp_path / "recording.jsonl").processes}
    assert len(calls["load"]) > 5
    assert not any(call.hits for call in calls["load"])
    assert f"with {len(calls['program'])} calls" in output


@pytest.mark.long
@pytest.mark.parametrize(
    ("command", "code", "said"),
    [
        ("no-such-writer a", 2, "--load: there is no program 'no-such-writer'"),
        ("while :; do etcdclt; sleep 1; done", 3, "the load cannot find the command etcdclt"),
        ("echo no table; exit 4", 3, "no table\n\nUnknown: the load exited with code 4"),
    ],
)
def test_a_load_that_fails_gives_no_verdict_on_the_program(tmp_path, command, code, said):
    reader = ("--", "sh", "-c", "etcdctl get a; sleep 99")
    ended, output = chaos_here(tmp_path, *QUICK, "--strict", "--load", command, *reader)
    assert (ended, said in output) == (code, True), output


@pytest.mark.long
def test_a_load_that_prints_a_servers_not_found_lacks_no_command(tmp_path):
    options = [
        *QUICK,
        "--steps=fail@1",
        "--service",
        "--check=true",
        "--load=echo 'error: not found'",
    ]
    code, output = chaos_here(tmp_path, *options, "--", "bash", "-c", GRPC)
    assert code == 0, output


@pytest.mark.long
def test_a_first_fault_comes_as_soon_as_a_slow_starter_can_feel_it(tmp_path):
    script = "etcdctl put a 1; sleep 2; etcdctl watch a; sleep 99"
    options = [*QUICK, "--strict", "--patience=2", "--seconds=300", LOAD]
    code, output = chaos_here(tmp_path, *options, "--", "sh", "-c", script)
    assert code == 1, output
    recording = load(tmp_path / "recording.jsonl")
    watched = min(w.start for call in recording.processes[0].calls for w in call.watches)
    hits = [fault.name for fault in recording.faults if fault.effect and fault.start > watched]
    assert [name for name in hits if "watch" in name][:1] == ["cut-watch"]
    assert hits.index("cut-watch") <= 2  # the next fault is chosen before the pause


@pytest.mark.parametrize("words", ["", "--copies 2 --restartable"])
def test_every_default_run_begins_with_the_faults_that_find_most(words):
    _, options, _ = arguments.parse([*words.split(), "--", "true"])
    assert set(options.owed) == set(schedule.FIRST) >= {"kill"}
    for seed in range(20):
        steps = schedule.steps(seed, options.faults, 2, 1, first=options.first)
        others = (step.name for step in steps if not SIMULATED[step.name].aimed)
        assert tuple(islice(others, len(schedule.FIRST))) == schedule.FIRST


def test_a_watch_is_cut_before_a_compaction_can_end_it_for_good():
    for seed in range(20):
        steps = schedule.steps(seed, PROGRAM_MIX, 2, 1)
        assert (
            next(s.name for s in steps if s.name in ("cut-watch", "compact-watch")) == "cut-watch"
        )


@pytest.mark.long
def test_a_program_that_starts_slowly_gets_to_work_between_two_kills(tmp_path):
    script = "sleep 2; while :; do etcdctl put a 1; sleep 0.1; done"
    options = [
        *QUICK,
        "--pause-seconds=0.05",
        "--seconds=8",
        "--faults=kill-copy",
        "--service",
        "--check=true",
    ]
    code, output = chaos_here(tmp_path, *options, "--", "sh", "-c", script)
    assert code == 0, output
    [program] = (p for p in load(tmp_path / "recording.jsonl").processes if p.name == "program")
    kills = [end.time for end in program.exits if "kill-copy" in end.text]
    assert len(kills) >= 2
    for killed, again in pairwise(kills):
        assert sum(killed < call.start < again for call in program.calls) >= 2


@pytest.mark.long
def test_a_copy_that_is_cut_off_waits_while_the_other_one_works(tmp_path):
    script = "while :; do etcdctl --command-timeout=60s put $KVSTORE_COPY 1; sleep 0.1; done"
    options = [
        *QUICK,
        "--copies=2",
        "--fault-seconds=4",
        "--steps=cut-copy@1",
        "--service",
        "--check=sleep 2",
    ]
    code, output = chaos_here(tmp_path, *options, "--", "sh", "-c", script)
    assert code == 0, output
    recording = load(tmp_path / "recording.jsonl")
    [cut] = recording.faults
    for copy in recording.processes[:2]:
        during = [call for call in copy.calls if cut.start + 10**9 < call.start < cut.end - 10**8]
        assert bool(during) == (copy.name not in cut.targets)


@pytest.mark.long
def test_a_named_step_that_the_cluster_cannot_have_is_left_out(tmp_path):
    options = [*QUICK, "--faults=fail", "--steps=cut@1", "--service", "--check=true"]
    code, output = chaos_here(tmp_path, *options, "--", "bash", "-c", GRPC)
    assert (code, "left out: cut (it needs 2 members)" in output) == (3, True), output


@pytest.mark.long
def test_a_missing_command_is_named_without_the_long_wait(tmp_path):
    script = "until no-such-client get a; do sleep 0.05; done"
    code, output = chaos_here(tmp_path, *QUICK, "--timeout=3000", "--", "bash", "-c", script)
    assert (code, "it cannot find the command no-such-client" in output) == (3, True), output
    assert "ETCDCTL_ENDPOINTS" not in output


@pytest.mark.parametrize(
    ("words", "said"),
    [
        ("--strict", "--strict works only with -- COMMAND"),
        ("--allow watch-gab -- true", "there is no check 'watch-gab'; try watch-gap"),
        ("--patience 5", "--patience works only with -- COMMAND"),
        ("--patience 0 -- true", "--patience"),
        ("--load a --load b -- true", "--load runs one command"),
        ("--load true", "--load works only with -- COMMAND"),
        ("--allow= -- true", "there is no check ''"),
        ("--steps lose-anser@1 -- true", "did you mean lose-answer?"),
        ("--steps fail@0 -- true", "expected steps such as fail@3"),
        ("--steps fail@1,2 -- true", "(each FAULT@STEP) or none, not '2'"),
    ],
)
def test_wrong_options_are_explained(words, said, capsys):
    with pytest.raises(SystemExit, match="2"):
        arguments.parse(words.split())
    assert said in capsys.readouterr().err


def test_every_fact_that_names_a_kind_names_one_that_exists():
    assert {kind.after for kind in SIMULATED.values()} - {""} <= set(SIMULATED)
