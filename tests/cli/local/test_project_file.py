"""``kvstore.toml``: what it may hold, what overrules it, and which folders it governs."""

import os
from pathlib import Path
from types import SimpleNamespace

import pytest

from kvstore.cli import local_command
from kvstore.cli.local import hints, lookup
from kvstore.cli.local.errors import LocalError
from kvstore.cli.local.options_file import write_options
from kvstore.server.flags.table import BY_ENV

EVERYTHING = """\
size = 5
base-port = 4000
tls = true
faults = true
no-ui = true
users = ["root:secret", "app:a:b"]
flags = ["--max-txn-ops 200", "--auto-defrag"]
import = "data/keys.yaml"
"""


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    (tmp_path / "project/src").mkdir(parents=True)
    monkeypatch.chdir(tmp_path / "project")
    monkeypatch.delenv("KVSTORE_LOCAL_DIR", raising=False)
    return Path.cwd()


def options(text, *words, encoding="utf-8"):
    Path("kvstore.toml").write_bytes(text.encode(encoding))
    return local_command._arguments(words)


def store(directory, **stored):
    Path(directory).mkdir(parents=True)
    write_options(Path(directory), stored)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_the_file_holds_the_options_under_their_names(encoding):
    found = options(EVERYTHING.replace("\n", "\r\n"), encoding=encoding)
    assert (found.size, found.base_port, found.tls, found.faults) == (5, 4000, True, True)
    assert dict(found.users) == {"root": "secret", "app": "a:b"}
    assert found.flags == ["--max-txn-ops", "200", "--auto-defrag"]
    assert getattr(found, "import") == Path("data/keys.yaml")


def test_the_command_line_overrules_the_file():
    Path("other.json").touch()
    words = "--size=1 --base-port=0 --no-tls --no-faults --ui-port=5 --import=other.json"
    found = options(EVERYTHING, *words.split(), "--users=app:c", "--flags=--max-txn-ops=9")
    assert (found.size, found.base_port, found.tls, found.faults) == (1, 0, False, False)
    assert (found.no_ui, getattr(found, "import")) == (None, Path("other.json"))
    assert dict(found.users) == {"root": "secret", "app": "c"}
    assert found.flags[-1] == "--max-txn-ops=9"


def test_an_existing_cluster_keeps_its_size_and_ports_unless_it_is_restored():
    store(".kvstore/local", size=1, base_port=5000)
    plain = local_command._arguments([])
    assert (plain.size, plain.base_port, plain.note) == (1, 5000, "")
    resumed = options("size = 5\nbase-port = 0")
    assert (resumed.size, resumed.base_port) == (1, 5000)
    assert resumed.note.startswith("The cluster keeps its --size 1, unlike kvstore.toml.")
    restored = options("size = 5\nbase-port = 0", "--restore=kvstore.toml")
    assert (restored.size, restored.base_port) == (5, 5000)
    assert options("", "--ephemeral").size == 3


@pytest.mark.parametrize(
    ("third", "why"),
    [
        ("base_port = 1", "base_port: the file takes no such key; did you mean base-port"),
        ("[cluster]\nsize = 1", "cluster: the file takes no such key; it takes size"),
        ("size = 10", "size: expected a number from 1 to 9, not 10"),
        ('size = "3"', "size: expected a number"),
        ("size = true", "size: expected a number"),
        ('tls = "yes"', "tls: expected true or false"),
        ("tls = yes", "this is not TOML"),
        ("faults = false", "this is not TOML"),
        ('users = [\n"a:b",\n"secret",\n]', "users: expected NAME:PASSWORD$"),
        ('[users]\napp = "secret"', "users: expected a list of strings"),
        ('flags = "--max-txn-ops=many"', "flags: .*many"),
        ('import = ["a", "b"]', "import: expected the name of one file"),
        ('"\\u001b[2J" = 1', r"\\x1b\[2J: the file takes no such key"),
        # Nothing below may come with a repository.
        ('command = "sh"', "command: the file takes no such key"),
        ('client-address = "192.0.2.1"', "client-address: the file takes no such key"),
        ('data-dir = "../other"', "data-dir: the file takes no such key"),
        ("reset = true", "reset: the file takes no such key"),
        ('flags = "--listen-metrics-urls=http://0.0.0.0:1"', "flags: .*only flags that tune"),
        ('flags = "--cors=*"', "flags: .*only flags that tune"),
        ('import = "../secret.json"', "import: ../secret.json is outside of the project"),
        ('import = "link/secret.json"', "import: link/secret.json is outside of the project"),
    ],
)
def test_a_bad_line_is_refused_by_its_number(third, why):
    Path("link").symlink_to("..")
    with pytest.raises(LocalError, match=f"^kvstore.toml: line 3: {why}"):
        options(f"# size = 1\nfaults = true\n{third}\nlogs = true\n")


def test_no_flag_that_names_an_address_or_a_file_is_taken():
    named = [name for name in BY_ENV if name.endswith(("_URLS", "_FILE", "_DIR", "_OUTPUTS"))]
    assert len(named) > 20
    for variable in named:
        flag = variable.removeprefix("ETCD_").lower().replace("_", "-")
        with pytest.raises(LocalError, match="line 1: flags"):
            options(f'flags = "--{flag}=http://192.0.2.1:1"')


def test_a_broken_file_does_not_keep_a_cluster_from_being_stopped(capsys):
    Path("kvstore.toml").write_text("size = ")
    assert local_command.main(["--stop"]) == 0
    assert local_command.main([]) == 1
    assert "kvstore.toml: line 1" in capsys.readouterr().err
    assert not Path(".kvstore").exists()


def test_a_subfolder_belongs_to_the_project_unless_it_has_its_own_cluster(folder):
    options(EVERYTHING)
    os.chdir("src")
    assert getattr(local_command._arguments([]), "import") == folder / "data/keys.yaml"
    assert lookup.project_folder() == folder
    Path(".kvstore/local").mkdir(parents=True)
    assert (lookup.project_folder(), local_command._arguments([]).size) == (Path(), 3)


def test_no_command_looks_for_a_cluster_above_the_project(folder):
    store("../.kvstore/local", size=1, base_port=5000)
    os.chdir("src")
    above = folder.parent / ".kvstore/local"
    assert [above] in list(lookup.default_directories())
    (folder / "kvstore.toml").touch()
    assert [above] not in list(lookup.default_directories())


def test_a_strangers_file_in_a_parent_folder_is_ignored(folder, monkeypatch):
    def stat(path, real=Path.stat, **keywords):
        """Only root could really give a file away."""
        found = real(path, **keywords)
        return SimpleNamespace(st_uid=found.st_uid + 1) if path.absolute() in theirs else found

    options("size = 5")
    os.chdir("src")
    theirs = {folder / "kvstore.toml"}
    monkeypatch.setattr(Path, "stat", stat)
    assert local_command._arguments([]).size == 3
    theirs.add(folder / "src")  # the whole clone is another user's, as in many containers
    assert local_command._arguments([]).size == 5


@pytest.mark.parametrize("change", ["--reset", "--restore a.db --yes", "--restore=a.db"])
def test_advice_to_start_again_repeats_no_option_that_discards_data(change):
    rest = ["--size", "1", "--flags", "--auto-defrag", "--", "job", "--reset"]
    assert hints.plain_start(["--detach", *change.split(), *rest]) == ["--detach", *rest]


def test_the_variable_of_a_stopped_cluster_does_not_stand_in_the_way_of_tls(monkeypatch):
    store(".kvstore/local", size=1, base_port=5000)
    monkeypatch.setenv("KVSTORE_LOCAL_DIR", os.path.abspath(".kvstore/local"))
    assert options("", "--restore=kvstore.toml").data_dir.name == "local"
    assert options("", "--restore=kvstore.toml", "--tls").data_dir is None
