"""``--detach``, ``--stop``, ``--env``, ``--json`` and ``--base-port 0``."""

import contextlib
import json
import os
import re
import shutil
import signal
import socket

import pytest

from kvstore.cli.local import fault_socket, lookup
from kvstore.cli.local.description import Description, Phase
from kvstore.cli.local.directory import require_only_ephemeral_data
from kvstore.cli.local.errors import LocalError, NoCluster
from kvstore.cli.local.options_file import write_options
from kvstore.cli.local.ports import HOST, base_port_of, reserve_free_ports
from kvstore.cli.local_command import main
from kvstore.cluster.base_port import client_ports
from kvstore.system.ports import has_listener
from kvstore.testing import wait_until
from tests.cli.local.project import SMALL, WAIT_S, client_of, runs


def port_of(cluster):
    return int(cluster["endpoints"][0].rpartition(":")[2])


@pytest.mark.medium
def test_a_cluster_serves_from_detach_until_stop_and_both_may_be_repeated(project):
    cluster = project.detach()
    assert has_listener(HOST, port_of(cluster))
    assert project.detach() == cluster
    second = project.run("local", *SMALL)
    assert second.returncode == 1
    assert f"{cluster['data_dir']} is running already, as process {cluster['pid']}" in second.stderr
    assert project.shell(second.stderr.splitlines()[-1]).returncode == 0
    assert not has_listener(HOST, port_of(cluster))
    again = project.run("local", "--stop")
    assert (again.returncode, again.stdout.startswith("Nothing to stop")) == (0, True)
    assert not runs(cluster["pid"])


@pytest.mark.long
def test_the_data_keeps_the_free_ports_that_it_was_made_with(project):
    first = project.detach()
    with client_of(first) as client:
        client.put("a", "b")
    project.run("local", "--stop")
    with socket.create_server((HOST, port_of(first))):
        refused = project.run("local", *SMALL, "--detach")
    assert (refused.returncode, "your data needs these ports" in refused.stderr) == (1, True)
    second = project.detach()
    assert second["urls"] == first["urls"]
    with client_of(second) as client:
        assert client.value("a") == "b"


@pytest.mark.parametrize("base_port", [2379, 4000, 22_369])
def test_the_port_of_any_member_reveals_the_base_port(base_port):
    for size in range(1, 10):
        for number, port in enumerate(client_ports(size, base_port)):
            is_ambiguous = (number, port) == (1, 22_379)  # etcd's example wins
            assert base_port_of(number, port) == (2379 if is_ambiguous else base_port)


def test_runs_that_have_not_opened_their_ports_yet_never_draw_the_same_ones():
    """So many would collide at once if the ports were only drawn at random."""
    with contextlib.ExitStack() as stack:
        ports = [p for _ in range(40) for p in client_ports(3, reserve_free_ports(3, HOST, stack))]
    assert len(set(ports)) == 120


@pytest.mark.long
def test_starts_at_the_same_moment_share_a_directory_but_not_their_ports(project):
    words = ["local", *SMALL, "--detach", "--json"]
    starts = [project.start(*words, f"--data-dir={name}") for name in "aab"]
    first, same, other = (json.loads(project.finish(start).stdout) for start in starts)
    assert first == same
    assert first["urls"] != other["urls"]


@pytest.mark.long
def test_eval_points_a_script_to_a_tls_cluster_and_its_faults_from_any_folder(project):
    script = f"""
        export ETCDCTL_DISCOVERY_SRV=another.test
        eval "$(kvstore local {" ".join(SMALL)} --tls --faults --detach --env)"
        cd /
        kvstore fault lose-answer --count 1
        ! kvstore put a b
        kvstore get a
        kvstore local --stop --data-dir "$KVSTORE_LOCAL_DIR"
        echo "${{ETCDCTL_DISCOVERY_SRV-unset}}"
    """
    done = project.shell(script)
    assert done.returncode == 0
    assert done.stdout.splitlines()[1:] == [
        "a",
        "b",
        f"Stopped the cluster in {project.path / '.kvstore/tls'}.",
        "unset",
    ]


@pytest.mark.medium
@pytest.mark.parametrize(("more", "cause"), [("", "no cluster runs"), ("--sise 1", "--size")])
def test_eval_fails_if_there_is_no_cluster(project, more, cause):
    done = project.shell(f'eval "$(kvstore local --env {more})"; echo goes on')
    assert (done.returncode, done.stdout) == (1, "")
    assert cause in done.stderr


@pytest.mark.long
def test_a_cluster_detaches_from_a_caller_that_has_closed_its_streams(project):
    assert project.shell(f"kvstore local {' '.join(SMALL)} --detach <&- >&- 2>&-").returncode == 0
    assert project.run("local", "--stop").stdout.startswith("Stopped")


@pytest.mark.long
def test_a_detached_ephemeral_cluster_starts_again_after_its_directory_was_removed(project):
    cluster = project.detach("--ephemeral")
    os.kill(cluster["pid"], signal.SIGSTOP)  # or it might write there meanwhile
    shutil.rmtree(project.path / ".kvstore")
    os.kill(cluster["pid"], signal.SIGCONT)
    wait_until(lambda: not runs(cluster["pid"]), WAIT_S, "the cluster has ended")
    project.detach("--ephemeral")


@pytest.mark.long
def test_a_repeated_detach_fails_unless_the_cluster_serves_as_it_was_asked_to(project):
    project.detach()
    lacking = project.run("local", *SMALL, "--detach", "--faults")
    assert (lacking.returncode, "differs in --faults" in lacking.stderr) == (1, True)
    project.run("fault", "kill", "infra1")
    down = project.run("local", *SMALL, "--detach")
    assert (down.returncode, "'kill infra1' is active" in down.stdout) == (1, True)
    assert project.shell(down.stderr.splitlines()[-1]).returncode == 0
    assert project.run("local", *SMALL, "--detach").returncode == 0


@pytest.mark.long
def test_stop_never_goes_on_to_the_cluster_of_another_folder(project):
    outer = project.detach()
    (inner := project.path / "src").mkdir()
    assert "To stop the one in" in project.run("local", "--stop", cwd=inner).stdout
    own = project.detach(cwd=inner)
    uses_outer = project.environment | {"KVSTORE_LOCAL_DIR": outer["data_dir"]}
    assert project.run("local", "--stop", cwd=inner, env=uses_outer).returncode == 1
    uses_own = project.environment | {"KVSTORE_LOCAL_DIR": own["data_dir"]}
    for _ in range(2):
        assert project.run("local", "--stop", cwd=inner, env=uses_own).returncode == 0
    assert project.run("fault", "kill", "infra1", env=uses_own).returncode == 1
    assert not has_listener(HOST, port_of(own))
    assert has_listener(HOST, port_of(outer))


@pytest.mark.long
def test_a_detached_ephemeral_cluster_begins_empty_even_after_a_kill(project):
    cluster = project.detach("--ephemeral")
    with client_of(cluster) as client:
        client.put("a", "b")
    os.kill(cluster["pid"], signal.SIGKILL)
    wait_until(lambda: not has_listener(HOST, port_of(cluster)), WAIT_S, "the member has ended")
    with client_of(project.detach("--ephemeral")) as client:
        assert client.value("a") is None
    assert project.run("local", "--stop").returncode == 0
    assert sorted(os.listdir(cluster["data_dir"])) == [".gitignore", "local.json", "local.log"]


@pytest.mark.parametrize("has_options", [False, True])
def test_an_ephemeral_cluster_never_deletes_other_data_in_its_directory(tmp_path, has_options):
    (tmp_path / "infra1.etcd").mkdir()
    if has_options:
        write_options(tmp_path, {"size": 1, "base_port": 4000})
    with pytest.raises(LocalError, match="would delete"):
        require_only_ephemeral_data(tmp_path)


@pytest.mark.long
def test_a_detach_that_is_killed_during_the_start_leaves_no_cluster(project):
    launcher = project.start("local", "--base-port=0", "--detach")
    wait_until((project.path / ".kvstore/local/infra1.log").exists, WAIT_S, "the members start")
    launcher.kill()
    assert "Stopped;" in project.finish(launcher).stdout
    assert project.run("local", "--json").returncode == 1


def test_stopping_where_no_cluster_has_run_creates_nothing(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    assert main(["--stop", "--size=5", "--tls"]) == 0
    assert capsys.readouterr().out.startswith("Nothing to stop")
    assert os.listdir() == []


@pytest.mark.long
def test_env_and_json_follow_a_renamed_project_even_if_another_takes_its_name(project):
    (before := project.path / "before").mkdir()
    old = project.detach("--tls", cwd=before)
    after = before.rename(project.path / "after")
    expected = json.loads(json.dumps(old).replace(str(before), str(after)))
    assert json.loads(project.run("local", "--json", cwd=after).stdout) == expected
    (before / ".kvstore/tls").mkdir(parents=True)
    assert project.detach("--tls", cwd=after) == expected
    script = """
        eval "$(kvstore local --env)"
        cd /
        kvstore fault restart infra1
        kvstore put a b
        kvstore fault nospace
    """
    assert project.shell(script, cwd=after).returncode == 0


def test_the_files_of_kubernetes_move_with_the_directory_and_other_values_stay(tmp_path):
    variables = {"KUBECONFIG": "/gone/../old/kubeconfig", "OTHER": "/older//file"}
    started = Description(Phase.RUNNING, 1, "/gone/../old", [], {}, variables, None, {}, "")
    moved = variables | {"KUBECONFIG": str(tmp_path / "kubeconfig")}
    assert started.found_in(tmp_path).kubernetes == moved


@pytest.mark.medium
def test_a_suspended_cluster_is_named_by_its_pid_and_can_be_stopped(project, monkeypatch):
    local = project.start("local", *SMALL)
    assert any("Ctrl-C stops" in line for line in local.stdout)
    local.send_signal(signal.SIGSTOP)
    os.waitpid(local.pid, os.WUNTRACED)
    monkeypatch.setattr(fault_socket, "GREETING_S", 0.1)
    with pytest.raises(LocalError, match=f"\n  kill -CONT {local.pid}$"):
        lookup.request(project.path / ".kvstore/local", None)
    assert project.run("local", "--stop").stdout.startswith("Stopped")
    assert project.finish(local).returncode == 0


@pytest.mark.long
def test_the_greeting_names_an_alarm_that_has_outlasted_the_last_run(project):
    start = f"kvstore local {' '.join(SMALL)} --tls --"
    killed = project.shell(f"{start} sh -c 'kvstore fault nospace && kvstore fault kill infra1'")
    assert killed.returncode == 0
    refused = project.shell(f"{start} kvstore put a b")
    assert refused.returncode == 1
    [advice] = re.findall("NOSPACE alarm is still raised.*\n  (.*)", refused.stderr)
    assert project.shell(f"{start} {advice}").returncode == 0
    cleared = project.shell(f"{start} kvstore put a b")
    assert (cleared.returncode, "NOSPACE" in cleared.stderr) == (0, False)


@pytest.mark.long
def test_a_start_after_the_data_was_removed_says_one_thing_in_each_line(project):
    cluster = project.detach("--size=2")
    with client_of(cluster) as client:
        client.put("a", "b")
    os.kill(cluster["pid"], signal.SIGSTOP)  # or it might write there meanwhile
    shutil.rmtree(project.path / ".kvstore")
    os.kill(cluster["pid"], signal.SIGCONT)
    wait_until(lambda: not runs(cluster["pid"]), WAIT_S, "the cluster has ended")
    *reasons, advice = project.run("local", *SMALL, "--size=2", "--detach").stderr.splitlines()
    assert not any(" and " in line for line in reasons)
    assert reasons[-2].startswith("The newest data is in *.rescued-*")
    assert project.shell(advice).returncode == 0
    with client_of(project.detach("--size=2")) as client:
        assert client.value("a") == "b"


@pytest.mark.long
def test_the_advice_after_a_stop_starts_the_same_cluster(project):
    cluster = project.detach()
    named = project.environment | {"KVSTORE_LOCAL_DIR": cluster["data_dir"]}
    for words, environment in (("local --env", named), ("fault heal", project.environment)):
        project.run("local", "--stop")
        refusal = project.run(*words.split(), env=environment).stderr
        start = refusal.split("`")[1]
        assert project.shell(f"{start} --no-ui --detach", env=environment).returncode == 0
        assert project.run(*words.split(), env=environment).returncode == 0
    assert json.loads(project.run("local", "--json").stdout)["urls"] == cluster["urls"]


def test_without_a_stopped_cluster_the_advice_is_a_new_one(tmp_path, monkeypatch):
    monkeypatch.setenv("KVSTORE_LOCAL_DIR", str(tmp_path / "gone"))
    with pytest.raises(NoCluster, match=r"a new one, run `kvstore local`.* unset that variable"):
        lookup.find_cluster(None)
