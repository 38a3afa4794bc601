"""A service runs under chaos as it is deployed: set up, on a fixed port, and under a supervisor."""

import re
import shlex
import socket

import pytest

from jepsen.cli import arguments
from kvstore.cluster.processes.launch import free_ports
from kvstore.nemesis.catalogue import FAULTS
from kvstore.testing.chaos import ports, restarts
from tests.harness.chaos import chaos_here
from tests.harness.recordings import load

S = 10**9
QUICK = ("--seed=1", "--size=1", "--fault-seconds=0.5", "--pause-seconds=0.2")
WRITER = "while :; do etcdctl put a 1; sleep 0.1; done"
FRAGILE = "while etcdctl put a 1; do sleep 0.05; done; echo giving up; exit {}"
"""It exits at its first error."""


def run(tmp_path, script, *options):
    return chaos_here(tmp_path / "run", *QUICK, *options, "--", "sh", "-c", script)


def recorded(tmp_path):
    recording = load(tmp_path / "run" / "recording.jsonl")
    return recording, {each.name: each for each in recording.processes}


@pytest.fixture
def soon_stable(monkeypatch):
    monkeypatch.setattr(restarts, "STABLE_S", 3.0)


@pytest.mark.medium
def test_the_setup_seeds_data_and_writes_a_config_file_that_faults_then_apply_to(tmp_path):
    config = shlex.quote(str(tmp_path / "config"))
    setup = f"etcdctl put rate 5 && echo {{endpoints}} > {config}"
    script = f"""export ETCDCTL_ENDPOINTS=$(cat {config})
        etcdctl get rate | grep -q 5 || exit 1; while :; do etcdctl get a; sleep 0.1; done"""
    code, output = run(
        tmp_path, script, "--setup", setup, "--steps=fail@1", "--service", "--check=true"
    )
    assert code == 0, output
    _, processes = recorded(tmp_path)
    assert {call.method for call in processes["program"].calls} == {"Range"}


@pytest.mark.long
def test_a_setup_with_its_own_variable_named_copy_runs_once_and_keeps_it(tmp_path):
    setup = f"copy=mine; echo ${{copy}} >> {shlex.quote(str(tmp_path / 'config'))}"
    options = ["--copies=2", "--setup", setup, "--steps=fail@1", "--service", "--check=true"]
    code, output = run(tmp_path, WRITER, *options)
    assert code == 0, output
    assert (tmp_path / "config").read_text() == "mine\n"


@pytest.mark.long
def test_a_setup_with_the_number_of_a_copy_runs_for_each(tmp_path):
    config = shlex.quote(str(tmp_path / "config"))
    options = ["--copies=2", "--setup", f"echo {{endpoints}} > {config}{{copy}}", "--steps=fail@1"]
    script = f'[ "$(cat {config}{{copy}})" = {{endpoints}} ] || exit 1; {WRITER}'
    code, output = run(tmp_path, script, *options, "--service", "--check=true")
    assert code == 0, output


@pytest.mark.long
@pytest.mark.parametrize(
    ("option", "said"),
    [
        ("--setup=echo no table; exit 4", "no table\n\nUnknown: the setup exited with code 4"),
        ("--setup=sleep 99", "the setup still ran after 3 s; if it needs longer, raise --timeout"),
        ("--ready=echo refused; false", "refused\n\nUnknown: --ready did not succeed within 3 s"),
        ("--ready=sleep 99", "Unknown: --ready did not succeed within 3 s"),
    ],
)
def test_a_setup_or_a_probe_that_fails_gives_no_verdict_on_the_program(tmp_path, option, said):
    code, output = run(tmp_path, WRITER, option, "--timeout=3", "--strict")
    assert (code, said in output) == (3, True), output
    assert not recorded(tmp_path)[0].faults


@pytest.mark.long
def test_no_fault_comes_before_the_probe_succeeds(tmp_path):
    script = f"etcdctl get a && sleep 3 && etcdctl put ready yes || exit 1; {WRITER}"
    probe = "--ready=etcdctl get ready | grep -q yes"
    code, output = run(tmp_path, script, probe, "--steps=fail@1", "--service", "--check=true")
    assert code == 0, output
    recording, _ = recorded(tmp_path)
    assert recording.changes[0].time < recording.faults[0].start


@pytest.mark.long
def test_a_copy_that_is_never_ready_again_after_a_kill_does_not_pass(tmp_path):
    folder = shlex.quote(str(tmp_path))
    script = f"mkdir {folder}/first || touch {folder}/again; {WRITER}"
    probe = f"--ready=sleep 2; ! test -e {folder}/again"
    options = [probe, "--timeout=8", "--steps=kill-copy@1", "--service", "--check=true"]
    code, output = run(tmp_path, script, *options)
    assert (code, "--ready did not succeed within 8 s" in output) == (3, True), output


@pytest.mark.long
def test_no_fault_comes_while_a_start_makes_new_kinds_of_calls(tmp_path):
    start = (
        "for each in users roles pods nodes jobs tasks; do etcdctl put $each/a 1; sleep 0.2; done"
    )
    code, output = run(
        tmp_path, f"{start}; {WRITER}", "--steps=fail@1", "--service", "--check=true"
    )
    assert code == 0, output
    recording, processes = recorded(tmp_path)
    before = [call for call in processes["program"].calls if call.start < recording.faults[0].start]
    last_new = [call for call in before if b"/" in call.key][-1]
    # On a busy machine a start can pause for that long by itself.
    assert recording.faults[0].start > last_new.start + S


@pytest.mark.long
def test_copies_and_a_load_on_one_fixed_port_are_told_apart(tmp_path):
    [port] = free_ports(1)
    fixed = f"export ETCDCTL_ENDPOINTS=localhost:{port}"
    script = f"{fixed}; while :; do etcdctl put by/$KVSTORE_COPY 1; etcdctl get a; done"
    options = [f"--base-port={port}", "--copies=2", f"--load={fixed}; {WRITER}", "--steps=fail@1"]
    code, output = run(tmp_path, script, *options, "--strict")
    assert code == 0, output
    keys = {
        name: {c.key for c in each.calls} - {b""} for name, each in recorded(tmp_path)[1].items()
    }
    assert keys == {"copy 1": {b"by/1", b"a"}, "copy 2": {b"by/2", b"a"}, "load": {b"a"}}


@pytest.mark.parametrize("host", ["127.0.0.1", "::1"])
def test_a_port_that_another_server_has_is_refused_before_anything_starts(host, capsys):
    [port] = free_ports(1)
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        server = socket.create_server((host, port), family=family)
    except OSError:
        pytest.skip("this machine has no IPv6")
    with server, pytest.raises(SystemExit, match="2"):
        arguments.parse([f"--base-port={port}", "--size=1", "--", "true"])
    assert f"port {port} is in use" in capsys.readouterr().err


def test_the_advice_for_a_fixed_address_suits_the_state_of_its_port(monkeypatch):
    [port] = free_ports(1)
    monkeypatch.setattr(ports, "DEFAULT_BASE_PORT", port)
    assert f"is fixed, pass --base-port {port}" in ports.advice([], 1)
    with socket.create_server(("127.0.0.1", port)):
        assert f"stop the server on port {port}, which it may have used" in ports.advice([], 1)
    assert "--base-port" not in ports.advice([port], 1)


@pytest.mark.long
@pytest.mark.parametrize("script", ["true", "exit 1"])
def test_a_program_that_makes_no_call_is_told_of_the_fixed_port(tmp_path, script):
    assert "pass --base-port 2379" in run(tmp_path, script)[1]


@pytest.mark.medium
@pytest.mark.usefixtures("soon_stable")
@pytest.mark.parametrize("exit_code", [1, pytest.param(0, marks=pytest.mark.long)])
def test_a_supervised_service_starts_again_and_its_exit_is_shown(tmp_path, exit_code):
    options = ["--supervised", "--steps=nospace@1,nospace@2", "--fault-seconds=2"]
    code, output = run(tmp_path, FRAGILE.format(exit_code), *options)
    assert code == 0, output
    said = f"exited with code {exit_code}, and was started again. Its last line was: giving up"
    assert said in output


@pytest.mark.long
@pytest.mark.parametrize("option", ["--restartable", "--copies=1"])
def test_without_a_supervisor_an_exit_stays_a_failure(tmp_path, option):
    options = [option, "--strict", "--steps=nospace@1", "--fault-seconds=3"]
    code, output = run(tmp_path, FRAGILE.format(1), *options)
    assert (code, "pass --supervised" in output) == (1, True), output


@pytest.mark.long
def test_a_supervisor_does_not_excuse_an_exit_before_any_fault(tmp_path):
    code, output = run(tmp_path, "etcdctl get a; exit 1", "--supervised", "--pause-seconds=60")
    assert (code, "before any fault had an effect" in output) == (1, True), output


@pytest.mark.long
@pytest.mark.parametrize(
    ("exit_code", "code", "said"),
    [
        (1, 1, r"Invalid: the program exited with code 1 in a crash loop of \d+ exits after"),
        (0, 3, r"Unknown: the program kept exiting with code 0 .* for a job, add --loop"),
    ],
)
def test_a_service_that_never_starts_again_does_not_pass(tmp_path, exit_code, code, said):
    left = shlex.quote(str(tmp_path / "pid file"))
    script = f"mkdir {left} || exit {exit_code}; {FRAGILE.format(1)}"
    options = ["--supervised", "--patience=2", "--steps=nospace@1", "--fault-seconds=3"]
    ended, output = run(tmp_path, script, *options)
    assert ended == code, output
    assert re.search(said, output)


@pytest.mark.long
@pytest.mark.usefixtures("soon_stable")
@pytest.mark.parametrize(
    ("restart", "probe", "said"),
    [
        ("sleep 99", "true", "the service made no call after its restart at"),
        (WRITER, "! test -e {}/again", "--ready did not succeed within 5 s"),
    ],
)
def test_a_service_must_get_to_work_after_its_last_restart(tmp_path, restart, probe, said):
    folder = shlex.quote(str(tmp_path))
    script = f"""if mkdir {folder}/first; then
            lease=$(etcdctl lease grant 3 | cut -d' ' -f2); etcdctl lease keep-alive $lease
            touch {folder}/again; exit 1
        fi; {restart}"""
    options = ["--supervised", "--timeout=5", "--ready", probe.format(folder), "--pause-seconds=2"]
    code, output = run(tmp_path, script, *options, "--steps=expire-lease@1")
    assert (code, said in output) == (3, True), output


@pytest.mark.long
@pytest.mark.usefixtures("soon_stable")
def test_a_service_may_exit_until_the_lease_of_its_last_life_has_ended(tmp_path):
    script = f"""etcdctl get owner | grep -q owner && exit 1
        lease=$(etcdctl lease grant 8 | cut -d' ' -f2)
        etcdctl put owner me --lease=$lease || exit 1
        etcdctl lease keep-alive $lease & {FRAGILE.format(1)}"""
    options = ["--supervised", "--patience=3", "--steps=nospace@1", "--fault-seconds=2"]
    code, output = run(tmp_path, script, *options)
    assert code == 0, output
    recording, processes = recorded(tmp_path)
    assert sum(end.time > recording.healing for end in processes["program"].exits) > 3


@pytest.mark.long
@pytest.mark.parametrize(
    ("script", "code", "said"),
    [
        (FRAGILE.format(0), 3, r"it quit at [\d.]+ s, after nospace at .* pass --supervised"),
        (FRAGILE.replace("exit {}", "sleep 99"), 3, r"it fell silent at [\d.]+ s, after nospace"),
        (
            "while etcdctl put a 1; do sleep 0.05; done; until etcdctl put b 1; do :; done",
            0,
            "Valid: ",
        ),
    ],
)
def test_only_a_job_that_has_got_over_its_faults_may_end_early(tmp_path, script, code, said):
    ended, output = run(
        tmp_path, script, "--faults=nospace", "--seconds=15", "--service", "--check=true"
    )
    assert ended == code, output
    assert re.search(said, output)


@pytest.mark.long
def test_a_strict_run_spends_no_time_on_faults_that_an_idle_watcher_cannot_feel(tmp_path):
    script = "etcdctl put started yes; while :; do etcdctl get a && etcdctl watch a; done"
    code, output = run(tmp_path, script, "--strict", "--seconds=15", "--allow=list-watch-gap")
    assert code == 0, output
    tried = {fault.name for fault in recorded(tmp_path)[0].faults}
    assert {"cut-watch", "fail-reload"} <= tried
    assert not tried & {"lose-answer", "nospace", "silence-watch"}
    assert "lose-answer (needs a write after the start)" in output


def test_the_help_opens_with_three_examples_and_lists_faults_only_on_request(capsys):
    text = arguments.parser().format_help()
    examples = re.findall(r"(?m)^  kvstore chaos (.*)", text.partition("Start a cluster")[0])
    assert len(examples) == 3
    assert "torn-log" not in text
    with pytest.raises(SystemExit, match="0"):
        arguments.parse(["--list-faults"])
    assert set(re.findall(r"(?m)^  (\S+) ", capsys.readouterr().out)) == set(FAULTS)


@pytest.mark.parametrize(
    ("words", "said"),
    [
        ("--base-port 4000", "--base-port works only with -- COMMAND"),
        ("--supervised", "--supervised works only with -- COMMAND"),
        ("--base-port 65530 -- true", "above 65535"),
        ("--base-port 4000 --kubernetes -- true", "must use KUBECONFIG"),
        ("--setup a --setup b -- true", "--setup runs one command"),
        ("--flags=--listen-client-urls=http://127.0.0.1:2379 -- true", "pass --base-port 2379"),
    ],
)
def test_wrong_options_are_explained(words, said, capsys):
    with pytest.raises(SystemExit, match="2"):
        arguments.parse(words.split())
    assert said in capsys.readouterr().err
