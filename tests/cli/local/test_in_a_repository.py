"""The data directory in a user's git repository, and the greeting that says which one it is."""

import json
import shutil
from pathlib import Path

import pytest

from kvstore.cli.local.git import exposure_warning, ignore_directory
from kvstore.cli.local_command import main
from tests.cli.local.project import SMALL
from tests.harness.ports import free_base_port

pytestmark = pytest.mark.skipif(not shutil.which("git"), reason="git is not installed")

GIT = "git -c core.excludesFile=/dev/null -c user.name=a -c user.email=a@a.test"
CLUSTER_FILES = ("infra1.etcd/member/snap/db", "infra1.log", "certs/ca.key", "served")


@pytest.fixture
def repository(project, monkeypatch):
    project.environment["HOME"] = str(project.temporary)
    project.shell("git init -q .")
    monkeypatch.chdir(project.path)
    return project


def create(folder, *names):
    for name in names:
        Path(folder, name).parent.mkdir(parents=True, exist_ok=True)
        Path(folder, name).write_text("data")


def added(repository):
    return repository.shell(f"{GIT} add --all; git ls-files").stdout.split()


@pytest.mark.medium
def test_git_takes_nothing_and_the_greeting_says_which_data_the_cluster_has(repository):
    def greeting(*command, **options):
        return repository.run("local", *SMALL, "--tls", "--", *command, **options).stderr

    data_dir = repository.path / ".kvstore/tls"
    assert greeting("kvstore", "put", "a", "b").startswith(f"New cluster in {data_dir}.\nNAME")
    (data_dir / ".gitignore").unlink()  # as an earlier release has left it
    assert greeting("true").startswith(f"Resumed the cluster in {data_dir}, at revision 2.\nNAME")
    (inner := repository.path / "src").mkdir()
    first, second, *_ = greeting("true", cwd=inner).splitlines()
    assert first == f"New cluster in {inner / '.kvstore/tls'}."
    assert second == f"A parent folder has another cluster, with its own keys: {data_dir}"
    assert added(repository) == []


@pytest.mark.parametrize("folder", [".kvstore/local", "data"])
@pytest.mark.parametrize("exists", [False, True])
def test_a_directory_of_the_cluster_alone_ignores_itself(repository, folder, exists):
    Path(folder).mkdir(parents=True)
    create(folder, *(CLUSTER_FILES if exists else ()))
    ignore_directory(Path(folder))
    create(folder, *CLUSTER_FILES)
    assert exposure_warning(Path(folder)) == ""
    assert added(repository) == []


@pytest.mark.parametrize("exists", [False, True])
def test_the_users_own_files_beside_the_clusters_are_never_hidden(repository, exists):
    theirs = ["backup-notes.txt", "build.log", "certs/site.crt", "kubernetes/pod.yaml"]
    create("deploy", *theirs, *(CLUSTER_FILES if exists else ()))
    ignore_directory(Path("deploy"))
    create("deploy", *CLUSTER_FILES)
    assert added(repository) == [f"deploy/{name}" for name in theirs]


def test_a_project_that_is_its_own_data_directory_gets_a_warning_instead_of_rules(repository):
    ignore_directory(Path())
    assert not Path(".gitignore").exists()
    create(".", *CLUSTER_FILES)
    assert "does not ignore certs/ca.key, infra1.etcd, served." in exposure_warning(Path())


def test_the_users_own_rules_are_kept(repository):
    create(".kvstore/local", ".gitignore")
    ignore_directory(Path(".kvstore/local"))
    assert Path(".kvstore/local/.gitignore").read_text() == "data"


@pytest.mark.parametrize("folder", [".kvstore/local", "."])
def test_the_advice_for_committed_data_untracks_it_and_nothing_else(repository, folder):
    create(folder, *CLUSTER_FILES)
    create(".", "main.py")
    repository.shell(f"{GIT} add --all; {GIT} commit -qm all")
    ignore_directory(Path(folder))
    warning, command = exposure_warning(Path(folder)).splitlines()
    assert "git tracks" in warning
    assert repository.shell(command).returncode == 0
    assert "git tracks" not in exposure_warning(Path(folder))
    assert "main.py" in repository.shell("git ls-files").stdout
    assert all(Path(folder, name).exists() for name in CLUSTER_FILES)


@pytest.mark.long
def test_a_start_on_the_ports_of_a_parents_cluster_names_that_cluster(project, monkeypatch, capsys):
    base_port = f"--base-port={free_base_port()}"
    cluster = project.detach(base_port)
    (inner := project.path / "src").mkdir()
    monkeypatch.chdir(inner)
    assert main(["--size=1", base_port]) == 1
    assert f"the cluster in {cluster['data_dir']} is running already" in capsys.readouterr().err
    assert list(inner.iterdir()) == []


@pytest.mark.long
def test_a_wrong_size_is_not_stored_in_place_of_lost_options(project):
    def start(size):
        return project.run("local", "--no-ui", base_port, f"--size={size}", "--", "true")

    base_port = f"--base-port={free_base_port()}"
    assert start(2).returncode == 0
    (options := project.path / ".kvstore/local/local.json").unlink()
    assert "use the same --size" in start(1).stderr
    assert "infra3 has no data" in start(3).stderr
    assert start(2).returncode == 0
    assert json.loads(options.read_text())["size"] == 2
