"""``kvstore chaos -- COMMAND``: verdicts, messages, and that no process is left."""

import itertools
import re
import shlex
import signal
import subprocess
import sys

import pytest

from jepsen.cli import arguments
from kvstore.nemesis.catalogue import FAULTS, METHODS, PROGRAM_MIX, SERVER_MIX
from kvstore.testing import wait_until
from kvstore.testing.chaos import schedule, shrink
from tests.harness.chaos import ENVIRONMENT, HANG_S, chaos, chaos_here, start
from tests.harness.etcd_programs import etcd_binary
from tests.jepsen.small_runs import SERVICE, SMALL, leaked_processes, marked

ONE_LONG_PAUSE = "--loop --pause-seconds=3 --fault-seconds=4"
SHARED = [name for name in METHODS if not FAULTS[name].takes_long]
"""The faults of ``kvstore fault`` that chaos injects with the default flags of members."""


def test_the_catalogues_names_work_in_chaos_and_only_two_are_never_a_default():
    assert METHODS.keys() <= FAULTS.keys()
    assert METHODS.keys() - {*PROGRAM_MIX, *SERVER_MIX} == {"rollback", "lag"}


def test_a_seed_fixes_the_schedule_and_every_kind_comes_before_any_repeats():
    def first(seed):
        return list(itertools.islice(schedule.steps(seed, PROGRAM_MIX, 2, 1), len(PROGRAM_MIX)))

    assert first(1) == first(1) != first(2)
    assert sorted(step.name for step in first(1)) == sorted(PROGRAM_MIX)


@pytest.mark.parametrize("needed", [set(), {0}, {13}, {12, 13}, {2, 13}, {3, 9}])
def test_shrinking_keeps_only_the_faults_that_are_needed(needed):
    fewest, failures = shrink.shrink(range(14), needed.issubset)
    assert (set(fewest), failures) == (needed, shrink.CONFIRMATIONS)


def test_shrinking_counts_only_the_confirming_runs():
    results = iter([True, False, True, False, False, True, False])
    assert shrink.shrink("ab", lambda _: next(results)) == (("b",), 2)


@pytest.mark.parametrize(
    ("words", "said"),
    [
        ("--copies 2", "--copies works only with -- COMMAND"),
        ("--workloads set -- true", "--workloads works only without -- COMMAND"),
        ("python app.py", "write -- before a command"),
        ("--faults lose-anser -- true", "did you mean lose-answer?"),
        ("--faults pause-copy", "works only with -- COMMAND"),
        ("--faults expire-lease --workloads lock", "would blame the server"),
        ("--user app -- true", "expected NAME:PASSWORD"),
    ],
)
def test_wrong_options_are_explained(words, said, capsys):
    with pytest.raises(SystemExit, match="2"):
        arguments.parse(words.split())
    assert said in capsys.readouterr().err


@pytest.mark.long
@pytest.mark.parametrize(
    ("words", "said"),
    [
        (["--"], "there is no command after --"),
        (["--", "no-such-program"], "there is no program 'no-such-program'"),
        (["--", "echo a | cat"], "write: -- sh -c 'echo a | cat'"),
        (["--", __file__], "run chmod +x"),
        (["--check=no-such-check now", "--", "true"], "--check: there is no program"),
    ],
)
def test_a_missing_program_is_named_before_anything_starts(tmp_path, words, said):
    code, output = chaos_here(tmp_path / "run", *words)
    assert (code, said in output, (tmp_path / "run").exists()) == (2, True, False), output


@pytest.mark.long
def test_a_script_that_the_system_refuses_is_named(tmp_path):
    (script := tmp_path / "script").write_text("true\n")
    script.chmod(0o755)
    code, output = chaos_here(tmp_path / "run", *SMALL, "--", script)
    assert code == 2
    assert output.endswith("a script needs a #! line\n")


@pytest.mark.long
@pytest.mark.parametrize(
    ("options", "script", "code", "said"),
    [
        ("", "true", 3, "exited without a call to the cluster; it must use ETCDCTL_ENDPOINTS"),
        ("--timeout=1", "sleep 600", 3, "made no call within 1 s"),
        ("", "exit 7", 1, "exited with code 7 without ever calling the cluster"),
        ("--pause-seconds=300", "etcdctl get a", 3, "no fault touched it"),
        ("--pause-seconds=2", "etcdctl get a; sleep 4", 3, "no fault touched it"),
        ("--pause-seconds=2 --loop", "etcdctl get a; sleep 4", 3, "no fault touched it"),
        (ONE_LONG_PAUSE, "etcdctl --dial-timeout=60s get a", 0, "calls under 1 fault"),
        ("--pause-seconds=300", "etcdctl get a; kill -SEGV $$", 1, "killed by signal 11"),
        ("--timeout=8", "etcdctl get a; trap '' TERM; sleep 600", 3, "If it is a service"),
        ("--timeout=8 --loop", "etcdctl get a; sleep 600", 3, "still ran 8 s after"),
    ],
)
def test_each_end_is_explained_and_leaves_no_process(tmp_path, options, script, code, said):
    command = ["--", "sh", "-c", f"(setsid sleep 600 &); {script}"]
    words = [*SMALL, "--seconds=1", "--faults=pause", *options.split(), *command]
    got, output = chaos(tmp_path, *words, **marked(tmp_path))
    assert (got, said in output) == (code, True), output
    wait_until(lambda: not leaked_processes(tmp_path), 30, "no process is left")


@pytest.mark.long
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGKILL])
def test_an_interrupted_run_leaves_no_process_not_even_a_paused_one(tmp_path, number):
    command = ["--", "sh", "-c", "(setsid sleep 600 &); etcdctl get a; sleep 600"]
    words = ["--size=1", "--faults=pause-copy", "--fault-seconds=200", *command]
    with start(tmp_path, *words, **marked(tmp_path)) as process:
        assert any("pause-copy program" in line for line in process.stdout)
        process.send_signal(number)
        output, _ = process.communicate(timeout=HANG_S)
    if number != signal.SIGKILL:
        assert process.returncode == 128 + number
        assert "interrupted; all processes have ended" in output
    wait_until(lambda: not leaked_processes(tmp_path), 30, "no process is left")


@pytest.mark.long
def test_a_check_judges_a_service_once_it_has_recovered(tmp_path):
    first_try = shlex.quote(str(tmp_path / "tried"))
    check = f"! mkdir {first_try} && etcdctl --endpoints={{endpoints}} get alive | grep 1"
    words = [
        *SMALL,
        "--steps=fail@1,kill@2",
        "--faults=kill,fail",
        "--service",
        f"--check={check}",
        *SERVICE,
    ]
    code, output = chaos(tmp_path, *words, **marked(tmp_path))
    assert code == 0, output
    assert re.search(r"Valid: the program passed, with \d+ calls under \d faults?", output)
    assert not list(tmp_path.glob("members/*.etcd"))
    wait_until(lambda: not leaked_processes(tmp_path), 30, "no process is left")


@pytest.mark.long
def test_a_check_that_keeps_failing_is_invalid(tmp_path):
    words = [
        *SMALL,
        "--steps=pause@1",
        "--faults=pause",
        "--timeout=5",
        "--service",
        "--check=echo wrong; exit 4",
    ]
    code, output = chaos_here(tmp_path, *words, *SERVICE)
    assert code == 1, output
    assert not list(tmp_path.glob("members/*.etcd"))
    assert re.search(
        r"  wrong\n\nInvalid: the check exited with code 4\. \w+ \w+ .*touched", output
    )


@pytest.mark.long
@pytest.mark.parametrize(
    ("faults", "said"),
    [
        ("expire-lease", "expire-lease (needs a lease) had no effect"),
        ("pause,kill", "ended before"),
    ],
)
def test_a_fault_that_was_asked_for_must_hit(tmp_path, faults, said):
    words = [
        *SMALL,
        "--seconds=1",
        f"--faults={faults}",
        "--fault-seconds=2",
        "--service",
        "--check=etcdctl get a",
    ]
    code, output = chaos_here(tmp_path, *words, *SERVICE)
    assert code == 3, output
    assert said in output


@pytest.mark.long
@pytest.mark.parametrize(("password", "code"), [("root", 0), ("other", 3)])
def test_a_program_may_enable_authentication_itself(tmp_path, password, code):
    script = f"""etcdctl user add root:{password} && etcdctl user grant-role root root &&
        etcdctl auth enable && while :; do etcdctl --user=root:{password} put b 1; done"""
    check = f"--check=etcdctl --user=root:{password} put a 1"
    options = ["--size=1", "--steps=nospace@1", "--faults=nospace", "--pause-seconds=8", check]
    options.append("--service")
    got, output = chaos_here(tmp_path, *options, "--", "sh", "-c", script)
    assert got == code, output
    assert ("give root the password 'root'" in output) == bool(code)


@pytest.mark.long
def test_copies_have_their_own_numbers_calls_and_pauses(tmp_path):
    program = """if True:
        import os, sys, time
        from kvstore.client import Client
        assert sys.argv[1:] == [os.environ["KVSTORE_COPY"], os.environ["ETCDCTL_ENDPOINTS"]]
        with Client(timeout_s=60) as etcd:
            etcd.put(f"key-of-{sys.argv[1]}", "")
            while not etcd.value("paused"):
                before = time.monotonic()
                etcd.put("busy", "")
                time.sleep(0.05)
                if time.monotonic() - before > 2:
                    etcd.put("paused", "yes")
        sys.stdout.buffer.write(b"<script>alert(1)</script> \\xff")
    """
    options = ["--size=1", "--copies=2", "--faults=pause-copy", "--fault-seconds=1"]
    command = ["--", sys.executable, "-c", program, "{copy}", "{endpoints}"]
    code, output = chaos(tmp_path, *options, *command)
    assert code == 0, output
    assert (tmp_path / "copy-2.log").read_bytes().endswith(b"</script> \xff")
    page = (tmp_path / "report.html").read_text()
    assert "copy 2" in page and "&lt;script&gt;alert(1)" in page
    assert "<script>alert" not in page


@pytest.mark.long
def test_a_loop_gets_tls_and_a_login_instead_of_the_shells_own(tmp_path):
    options = [
        "--tls",
        "--user=app:secret",
        "--loop",
        "--steps=delay@1,delay@2,delay@3",
        "--faults=delay",
    ]
    script = "etcdctl put a 1 && ! env -u ETCDCTL_USER etcdctl get a"
    foreign = marked(tmp_path, ETCDCTL_CERT="/another/cluster", ETCDCTL_COMMAND_TIMEOUT="60s")
    code, output = chaos(tmp_path, *SMALL, *options, "--", "sh", "-c", script, **foreign)
    assert code == 0, output
    assert (tmp_path / "program.log").read_text().count("OK") > 1


@pytest.mark.long
def test_a_flood_of_output_is_bounded(tmp_path):
    script = "etcdctl get a; yes | head -c 30000000; head -c 9000000 /dev/zero; exit 1"
    code, output = chaos_here(tmp_path, *SMALL, "--faults=pause", "--", "sh", "-c", script)
    assert (code, "The report omits" in output) == (1, True), output
    assert (tmp_path / "report.html").stat().st_size < 5_000_000
    assert len(output) < 20_000


@pytest.mark.long
def test_the_shrunk_command_repeats_the_failure(tmp_path):
    script = """etcdctl get a
        for _ in $(seq 40); do etcdctl alarm list | grep NOSPACE && exit 1; sleep 0.3; done"""
    options = ["--seed=1", "--size=1", "--faults=pause,nospace", "--pause-seconds=0.1", "--shrink"]
    assert next(schedule.steps(1, ("pause", "nospace"), 1, 1)).name == "pause"
    code, output = chaos_here(tmp_path, *options, "--", "sh", "-c", script)
    assert code == 1, output
    assert re.search(r"It failed in [1-5] of 5 runs with only nospace \(step 2\)\.", output)
    assert re.search(r"fewest faults: nospace \(step 2\); failed in [1-5] of 5 runs", output)
    again = subprocess.run(
        output.partition("repeat those: ")[2],
        shell=True,
        env={**ENVIRONMENT, "TMPDIR": str(tmp_path)},
        capture_output=True,
        text=True,
        timeout=HANG_S,
    )
    assert "Invalid: the program exited with code 1" in again.stdout
    assert " nospace " in again.stdout
    assert "pause" not in again.stdout.partition("last lines")[0].partition("Invalid")[0]


@pytest.mark.long
def test_the_whole_catalogue_hits_a_program_on_etcd(tmp_path):
    program = """if True:
        import contextlib, time
        from kvstore.client import Client, ClientError
        while True:
            with contextlib.suppress(ClientError), Client(timeout_s=2) as etcd:
                with etcd.mirror("a"), etcd.lease() as lease:
                    while True:
                        etcd.put("a", "1", lease=lease)
                        etcd.delete("a")
                        time.sleep(0.1)
            time.sleep(0.1)
    """
    etcd = etcd_binary("etcd")
    drawn = itertools.islice(schedule.steps(1, SHARED, 0.5, 1), 2 * len(SHARED))
    steps = ",".join(f"{each.name}@{each.number}" for each in drawn)
    options = [f"--binary={etcd}", "--user=app:secret", f"--faults={','.join(SHARED)}"]
    options += [
        "--seed=1",
        f"--steps={steps}",
        "--fault-seconds=0.5",
        "--service",
        "--check=etcdctl get a",
    ]
    code, output = chaos_here(tmp_path, *options, "--", sys.executable, "-c", program)
    assert code == 0, output
    assert f"of {len(SHARED)} kinds" in output
