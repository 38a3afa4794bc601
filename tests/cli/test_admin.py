"""Commands that need several members, signals or a shell. `test_like_etcdctl` has the others."""

import contextlib
import json
import shutil
import signal
import subprocess
import urllib.request

import pytest

from kvstore.api.rpcs import find_rpc
from kvstore.cli.commands import COMMANDS
from kvstore.client import ClientError
from kvstore.cluster.processes.launch import free_ports
from kvstore.testing import wait_until
from tests.cli.here import kvstore, output
from tests.cli.terminal import HANGS_S, KVSTORE, clean_environment
from tests.client.peers import etcdctl

pytestmark = [pytest.mark.medium, pytest.mark.etcd(links=False)]


@contextlib.contextmanager
def running(cluster, *words):
    variables = {"ETCDCTL_ENDPOINTS": cluster.endpoints[0], "ETCDCTL_COMMAND_TIMEOUT": "60s"}
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
    with subprocess.Popen([*KVSTORE, *words], env=clean_environment(variables), **pipes) as process:
        try:
            yield process
        finally:
            process.kill()


@pytest.mark.etcd(size=3, links=False)
def test_the_leader_is_found_and_moved_and_a_dead_member_fails_only_its_own_row(etcd):
    old, new = etcd.leader(), etcd.followers()[0]
    ids = [f"{etcd.status(number, 60).header.member_id:x}" for number in (old, new)]
    moved = output(etcd, f"move-leader {ids[1]} --endpoints {etcd.endpoints[new]}")
    assert moved == f"Leadership transferred from {ids[0]} to {ids[1]}\n"
    etcd.kill(old)
    for command in ("endpoint status", "endpoint health", "defrag"):
        done = kvstore(
            etcd, f"{command} --cluster --dial-timeout 1s --endpoints {etcd.endpoints[new]}"
        )
        assert (done.returncode, len(done.stdout.splitlines())) == (1, 2), done.stderr
        assert f"no connection to {etcd.client_urls[old]}" in done.stderr


def test_compacting_now_works_twice(shared_etcd):
    revision = shared_etcd.client(timeout_s=60).put("a", "1").header.revision
    for _ in range(2):
        assert output(shared_etcd, "compaction now") == f"compacted revision {revision}\n"


def test_a_lock_waits_for_etcdctl_and_is_released_by_sigterm(shared_etcd):
    client = shared_etcd.client(timeout_s=60)
    with etcdctl(shared_etcd, "lock", "job") as first:
        first.stdout.readline()
        with running(shared_etcd, "lock", "job", "--ttl=600") as second:
            wait_until(lambda: client.get("job/", prefix=True).count == 2, HANGS_S, "it queues")
            first.terminate()
            key = second.stdout.readline().strip()
            assert [entry.key for entry in client.scan("job/")] == [key]
            second.terminate()
            assert second.wait(HANGS_S) == 0
    assert client.get("job/", prefix=True).count == 0


@pytest.mark.long
def test_a_command_under_a_lock_gets_sigterm_and_keeps_the_lock_until_it_has_ended(shared_etcd):
    script = 'trap "etcdctl get --keys-only $ETCD_LOCK_KEY; exit 3" TERM; echo $ETCD_LOCK_KEY'
    script = (
        script.replace("etcdctl", " ".join(KVSTORE)) + "; for i in $(seq 600); do sleep 0.1; done"
    )
    with running(shared_etcd, "lock", "job", "--", "sh", "-c", script) as process:
        key = process.stdout.readline()
        process.terminate()
        assert (process.stdout.readline(), process.wait(HANGS_S)) == (key, 3)


@pytest.mark.long
def test_an_observer_sees_each_leader_and_a_lost_session_fails(shared_etcd):
    with (
        running(shared_etcd, "elect", "e", "one") as one,
        running(shared_etcd, "elect", "-l", "e") as observer,
    ):
        leader = [one.stdout.readline() for _ in range(2)]
        assert [observer.stdout.readline() for _ in range(2)] == leader
        shared_etcd.client(timeout_s=60).delete(leader[0].strip())
        assert (one.wait(HANGS_S), "session expired" in one.stdout.read()) == (1, True)
        with etcdctl(shared_etcd, "elect", "e", "two"):
            assert [observer.stdout.readline() for _ in range(2)][1] == "two\n"
        observer.send_signal(signal.SIGINT)
        assert observer.wait(HANGS_S) == 0


@pytest.mark.long
def test_an_observer_does_not_take_data_for_a_leader(shared_etcd):
    client = shared_etcd.client(timeout_s=60)
    client.put("e/url", "data")
    metrics = f"http://{shared_etcd.endpoints[0].removeprefix('http://')}/metrics"

    def is_watching():
        with urllib.request.urlopen(metrics, timeout=HANGS_S) as response:
            return b"\netcd_debugging_mvcc_watcher_total 0" not in response.read()

    wait_until(lambda: not is_watching(), HANGS_S, "earlier watches have ended")
    with running(shared_etcd, "elect", "-l", "e") as observer:
        wait_until(is_watching, HANGS_S, "the observer has read the key")
        client.delete("e/url")
        with client.election("e").campaign("one"):
            assert [observer.stdout.readline() for _ in range(2)][1] == "one\n"


def test_root_cannot_be_locked_out_by_an_empty_password(shared_etcd):
    client = shared_etcd.client(timeout_s=60)
    for method in ("UserAdd", "UserChangePassword"):
        with pytest.raises(ClientError, match="root's password must not be empty"):
            client.call(f"Auth/{method}", find_rpc(f"Auth/{method}").request(name="root"))


def test_hex_ids_in_json_are_those_that_the_commands_take(shared_etcd):
    [member, *_] = json.loads(output(shared_etcd, "member list -w json --hex"))["members"]
    assert output(shared_etcd, "member list").startswith(f"{member['ID']}, started")


@pytest.mark.parametrize(
    ("line", "stdin", "code", "said"),
    [
        ("txn", b'\nput "a b\n\n\n', 3, "a quote is not closed"),
        ("txn", b"\n\n\nput a 1\n\n", 3, "goes on after the third empty line"),
        ("txn", b"\nput a\n\n\n", 3, "put needs a key and a value"),
        ("txn", b"\nget a --prefx\n\n\n", 3, "--prefx"),
        ("txn", b'\nput a "\\q"\n\n\n', 3, "\\q is not an escape"),
        ("user add a --interactive=false", b"\n", 128, "empty password"),
        ("user add a:", b"", 128, "empty password"),
        ("user passwd a --interactive=false", b"\n", 128, "empty password"),
        ("user add \udcff:x", b"", 128, "is not UTF-8"),
        ("lock ''", b"", 128, "must not be empty"),
        ("lock a --ttl 0", b"", 2, "above 0"),
        ("get a --prefix=perhaps", b"", 2, "neither true nor false"),
    ],
)
def test_bad_input_is_named(shared_etcd, line, stdin, code, said):
    done = kvstore(shared_etcd, line, stdin)
    assert (done.returncode, said in done.stderr) == (code, True), done.stderr


def test_a_stopped_member_is_defragmented_whatever_the_variables_say(shared_etcd, tmp_path):
    variables = {"ETCDCTL_USER": "root", "ETCDCTL_ENDPOINTS": f"x://:{free_ports(1)[0]}"}
    done = kvstore(shared_etcd, f"defrag --data-dir {tmp_path}", **variables)
    assert (done.returncode, "member/snap/db" in done.stderr) == (1, True)


@pytest.mark.parametrize("name", sorted(COMMANDS.keys() - {"chaos"}))
def test_every_command_has_help(shared_etcd, name):
    assert f"kvstore {name} " in output(shared_etcd, "help")
    assert "kvstore" in output(shared_etcd, f"help {name}")


@pytest.fixture(scope="module")
def completion(tmp_path_factory):
    def script(shell):
        if not shutil.which(shell):
            pytest.skip(f"{shell} is not installed")
        path = tmp_path_factory.mktemp(shell) / "script"
        path.write_bytes(subprocess.check_output([*KVSTORE, "completion", shell], timeout=HANGS_S))
        return path

    return script


COMPLETED = {
    "kvstore memb": "member",
    "kvstore member pr": "promote",
    "kvstore member add --lea": "--learner",
    "kvstore server --auto-de": "--auto-defrag",
    "kvstore chaos --shr": "--shrink",
    "kvstore fault lose-a": "lose-answer",
}


@pytest.mark.long
def test_bash_completes_commands_and_flags(completion):
    ask = """source $0; for line; do
        COMP_WORDS=($line); COMP_CWORD=$((${#COMP_WORDS[@]} - 1))
        $(complete -p kvstore | grep -o '_shtab[^ ]*'); echo ${COMPREPLY[@]}; done"""
    found = subprocess.check_output(["bash", "-c", ask, completion("bash"), *COMPLETED], text=True)
    assert found.splitlines() == list(COMPLETED.values())


@pytest.mark.long
def test_fish_completes_commands_and_flags(completion):
    ask = f"source {completion('fish')}; for x in $argv; complete -C $x | head -1 | cut -f1; end"
    found = subprocess.check_output(["fish", "--no-config", "-c", ask, *COMPLETED], text=True)
    assert found.splitlines() == list(COMPLETED.values())


@pytest.mark.long
def test_zsh_loads_the_script(completion):
    ask = f'autoload compinit; compinit -uD; eval "$(<{completion("zsh")})"'
    ask += "; for hook in $precmd_functions; $hook; echo $_comps[kvstore]"  # as before a prompt
    assert subprocess.check_output(["zsh", "-fc", ask], text=True) == "_shtab_kvstore\n"
