"""A shell has the variables of one project's cluster, and works in a project with another."""

import contextlib
import json
import os
import pty
import re
import shlex

import pytest

from kvstore.pb import rpc_pb2
from kvstore.testing.access.security import User, enable_auth
from tests.cli.local.project import SMALL, Project, client_of

MOVES_ON = 'cd ../first; eval "$(kvstore local --env)"; cd ../second'


class Projects(Project):
    """The first cluster has TLS and users. Scripts begin in the folder of the second."""

    def start_both(self):
        for name in ("first", "second/src"):
            (self.path / name).mkdir(parents=True)
        self.first = self.detach("--tls", cwd=self.path / "first")
        self.second = self.detach(cwd=self.path / "second")
        with client_of(self.first) as client:
            enable_auth(client.call, {"root": User("secret")})

    def script(self, text, **options):
        """Run a script, and return its result and the projects that have lost a leased key."""
        with client_of(self.first) as first, client_of(self.second) as second:
            clients = {"first": first, "second": second}
            for client in clients.values():
                lease = client.call("Lease/LeaseGrant", rpc_pb2.LeaseGrantRequest(TTL=3600))
                client.put("held", "1", lease=lease.ID)
            done = self.shell(text, cwd=self.path / "second", **options)
            return done, [name for name, client in clients.items() if not client.value("held")]


@pytest.fixture(scope="module")
def projects(tmp_path_factory):
    with contextlib.closing(Projects(tmp_path_factory.mktemp("projects"))) as made:
        made.start_both()
        yield made


@pytest.mark.long
@pytest.mark.parametrize(
    "script",
    [
        "kvstore fault expire-lease",
        "cd src; kvstore fault expire-lease",
        'eval "$(kvstore local --env)"; kvstore fault expire-lease',
        "kvstore fault compact-watch",
        "touch old.db; kvstore fault rollback old.db --yes",
        "kvstore fault repair",
    ],
)
def test_a_variable_that_eval_has_left_behind_discards_no_data(projects, script):
    done, hit = projects.script(f"{MOVES_ON}; {script}")
    assert (done.returncode, done.stdout, hit) == (1, "", [])
    assert "unclear which cluster you mean" in done.stderr


@pytest.mark.long
def test_a_project_whose_own_cluster_is_stopped_is_guarded_too(projects):
    in_third = "mkdir -p ../third/.kvstore/local; cd ../third"
    refused, hit = projects.script(f"{MOVES_ON}; {in_third}; kvstore fault expire-lease")
    assert (refused.returncode, hit) == (1, [])
    flag = refused.stderr.rpartition("Add ")[2].strip()
    assert projects.script(f"{MOVES_ON}; {in_third}; kvstore fault expire-lease {flag}")[1] == [
        "first"
    ]
    variable = f"KVSTORE_LOCAL_DIR={shlex.quote(projects.first['data_dir'])}"
    on_purpose = f"{variable} kvstore fault expire-lease"
    done, hit = projects.script(f"{in_third}; {on_purpose}")
    assert ("Warning" in done.stderr, hit) == (False, ["first"])


@pytest.mark.long
def test_old_data_in_a_folder_above_both_projects_causes_no_question(projects):
    script = "mkdir -p ../.kvstore/local ../elsewhere; cd ../elsewhere; kvstore fault expire-lease"
    assert projects.script(f"{MOVES_ON}; {script}")[1] == ["first"]


@pytest.mark.long
def test_each_flag_that_the_refusal_offers_hits_its_cluster_without_a_warning(projects):
    refused, _ = projects.script(f"{MOVES_ON}; kvstore fault expire-lease")
    flags = refused.stderr.rpartition("Add ")[2].strip().split(" or ")
    for flag, name in zip(flags, ["first", "second"], strict=True):
        done, hit = projects.script(f"{MOVES_ON}; kvstore fault expire-lease {flag}")
        assert (done.stderr, hit) == (f"Cluster: {getattr(projects, name)['data_dir']}\n", [name])


@pytest.mark.long
@pytest.mark.parametrize(("answer", "expected"), [(b"\n", []), (b"y\n", ["first"])])
def test_on_a_terminal_the_user_decides(projects, answer, expected):
    keyboard, terminal = pty.openpty()
    with open(keyboard, "wb", buffering=0) as keys, open(terminal):
        keys.write(answer)
        script = f"{MOVES_ON}; kvstore fault expire-lease"
        _, hit = projects.script(script, stdin=terminal, stderr=terminal)
        assert hit == expected
        os.write(terminal, b"THE END")
        shown = b""
        while b"THE END" not in shown:
            shown += os.read(keyboard, 4096)
    assert f"Run it on the cluster in {projects.first['data_dir']}?" in shown.decode()


@pytest.mark.long
@pytest.mark.parametrize(
    "script",
    [
        "export KVSTORE_LOCAL_DIR={first}",
        'eval "$(kvstore local --env)"; KVSTORE_LOCAL_DIR={first}',
        'export KVSTORE_LOCAL_DIR={first}; eval "$(kvstore local --env)"',
        'eval "$(kvstore local --env --data-dir {first})"; cd src',
    ],
)
def test_a_script_that_has_chosen_the_other_cluster_on_purpose_is_only_warned(projects, script):
    choice = script.format(first=shlex.quote(projects.first["data_dir"]))
    done, hit = projects.script(f"{choice}; kvstore fault expire-lease")
    assert (done.returncode, hit) == (0, ["first"])
    assert done.stdout.startswith("Injected: expire-lease")
    assert "Warning" in done.stderr


@pytest.mark.long
@pytest.mark.parametrize("folder", ["../first", "/", "$(mktemp -d); rmdir $PWD"])
def test_where_no_other_cluster_runs_a_fault_only_names_its_own(projects, folder):
    done, hit = projects.script(f"{MOVES_ON}; cd {folder}; kvstore fault expire-lease")
    assert (done.stderr, hit) == (f"Cluster: {projects.first['data_dir']}\n", ["first"])


@pytest.mark.long
def test_a_command_hits_its_own_cluster_whatever_eval_has_set_before(projects):
    start = f"kvstore local {' '.join(SMALL)}"
    script = f"""
        cd "$(mktemp -d)"
        eval "$({start} --detach --env)"
        kvstore local --stop
        {start} -- sh -c 'cd "$0" && kvstore fault repair' "$OLDPWD"
    """
    done, hit = projects.script(script)
    assert (done.returncode, hit) == (0, [])


@pytest.mark.medium
def test_what_discards_nothing_follows_the_variable_and_warns(projects):
    for command in ("fault heal", "local --env", "local --json"):
        done, _ = projects.script(f"{MOVES_ON}; kvstore {command}")
        assert done.returncode == 0
        [flag] = re.findall("^Warning: .* add (.*)", done.stderr, re.MULTILINE)
    assert json.loads(done.stdout) == projects.first
    advised, _ = projects.script(f"{MOVES_ON}; kvstore local --json {flag}")
    assert (json.loads(advised.stdout), advised.stderr) == (projects.second, "")
