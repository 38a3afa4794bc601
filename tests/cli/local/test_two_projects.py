"""A shell has the variables of one project's cluster, and works in a project with another."""

import contextlib
import json
import re

import pytest

from kvstore.cluster.credentials.security import User, enable_auth
from kvstore.pb import rpc_pb2
from tests.cli.local.project import SMALL, Project, client_of
from tests.dashboard.web.dashboards import started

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


@pytest.mark.parametrize(
    "script",
    [
        pytest.param(
            'eval "$(kvstore local --env)"; kvstore del held --user=root:secret',
            marks=pytest.mark.medium,
        ),
        *(
            pytest.param(each, marks=pytest.mark.long)
            for each in (
                "kvstore local --json",
                "kvstore fault kill infra1",
                "cd src; kvstore fault expire-lease",
                "touch old.db; kvstore fault rollback old.db --yes",
                "kvstore fault repair",
                "mkdir -p ../stopped/.kvstore/local; cd ../stopped; kvstore fault expire-lease",
            )
        ),
    ],
)
def test_no_command_follows_the_variable_into_another_project(projects, script):
    done, hit = projects.script(f"{MOVES_ON}; {script}")
    assert (done.returncode, done.stdout, hit) == (1, "", [])
    assert "names a cluster of another project" in done.stderr


@pytest.mark.long
def test_each_step_that_the_refusal_offers_hits_its_cluster(projects):
    fault = "kvstore fault expire-lease"
    refused, _ = projects.script(f"{MOVES_ON}; {fault}")
    unset, flag = re.search(r"run (.*)\. To use the other, add (.*)", refused.stderr).groups()
    assert projects.script(f"{MOVES_ON}; {unset}; {fault}")[1] == ["second"]
    assert projects.script(f"{MOVES_ON}; {fault} {flag}")[1] == ["first"]


@pytest.mark.long
@pytest.mark.parametrize("folder", ["../first", "/", "$(mktemp -d); rmdir $PWD"])
def test_in_its_own_project_and_outside_of_any_the_variable_counts(projects, folder):
    done, hit = projects.script(f"{MOVES_ON}; cd {folder}; kvstore fault expire-lease")
    assert (done.stderr, hit) == (f"Cluster: {projects.first['data_dir']}\n", ["first"])


@pytest.mark.long
def test_a_temporary_cluster_belongs_to_the_project_in_which_it_was_started(projects):
    start = f"kvstore local {' '.join(SMALL)} --ephemeral"
    script = "kvstore local --json; cd ..; kvstore fault heal; cd ../first; ! kvstore fault heal"
    done, _ = projects.script(f"{MOVES_ON}; cd src; {start} -- sh -ec '{script}'")
    assert done.returncode == 0
    own, _ = json.JSONDecoder().raw_decode(done.stdout)
    assert own["data_dir"].startswith(str(projects.temporary))


@pytest.mark.long
def test_a_dashboard_shows_the_cluster_whose_faults_it_injects(projects):
    flags = ("--write", f"--data-dir={projects.first['data_dir']}")
    [other] = projects.second["endpoints"]
    refused = projects.run("ui", *flags, f"--endpoints={other}")
    assert (refused.returncode, "another cluster" in refused.stderr) == (1, True)
    with client_of(projects.first) as client:
        client.put("of-the-first", "1")
    with started(projects.temporary, "ui", *flags) as ui:
        assert "of-the-first" in [row["key"] for row in ui.call("children")["rows"]]
