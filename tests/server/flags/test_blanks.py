"""A blank setting never makes a member serve an empty store, and is refused for nothing else."""

import re
import shlex
from pathlib import Path

import pytest

from kvstore.server.config.config import Config, ConfigError
from kvstore.server.flags.settings import build_config
from kvstore.server.flags.sources import parse_command_line, read_settings

WITH_FILE = "--config-file=etcd.yml"
SAMPLE = "name: 'default'\ndata-dir:\nwal-dir:\n"
"""The beginning of etcd's sample file."""

# (flags, variables, config file, the directory that the member would use)
HARMFUL = [
    ("--data-dir=", {}, "", "default.etcd"),
    ("--data-dir=", {"ETCD_DATA_DIR": "data"}, "", "default.etcd"),
    ("--name=m", {"ETCD_DATA_DIR": ""}, "", "m.etcd"),
    ("--name=", {}, "", ".etcd"),
    ("'--name= '", {}, "", " .etcd"),
    ("", {"ETCD_NAME": ""}, "", "default.etcd"),
    ("--config-file=", {}, "", "default.etcd"),
    ("", {"ETCD_CONFIG_FILE": ""}, "", "default.etcd"),
    ("--join= --data-dir=data", {}, "", "data"),
    ("'--join= ,' --data-dir=data", {}, "", "data"),
    ("--data-dir=data", {"ETCD_JOIN": ""}, "", "data"),
    *((WITH_FILE, {}, text, "default.etcd") for text in ("", " \n", "# m1\n", "---\n", "{}")),
    (WITH_FILE, {}, "name: m\ndata-dir:", "m.etcd"),
    (WITH_FILE, {}, "name: m\ndata-dir: ''", "m.etcd"),
    (WITH_FILE, {}, "name:\nlog-level: info", "default.etcd"),
    (WITH_FILE, {}, "data-dir: data\njoin: ''", "data"),
]
HARMLESS = [
    ("", {}, ""),
    ("--wal-dir=", {"ETCD_INITIAL_CLUSTER": ""}, ""),
    ("--data-dir=data", {"ETCD_DATA_DIR": "", "ETCD_NAME": "", "ETCD_CONFIG_FILE": ""}, ""),
    ("--name=m", {"ETCD_NAME": ""}, ""),
    ("--config-file=", {"ETCD_DATA_DIR": "data"}, ""),
    ("--join= --initial-cluster=default=http://localhost:2380", {}, ""),
    (WITH_FILE, {}, SAMPLE),
    (WITH_FILE, {}, "log-level: info"),
    (WITH_FILE, {"ETCD_DATA_DIR": ""}, "name:\ndata-dir: data\nwal-dir: ''"),
]


@pytest.fixture(autouse=True)
def _own_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def config_of(flags: str, variables: dict[str, str], file: str) -> Config:
    Path("etcd.yml").write_text(file)
    return build_config(read_settings(parse_command_line(shlex.split(flags)), variables))


@pytest.mark.parametrize("data", ["wal/0.wal", "snap/db"])
@pytest.mark.parametrize(("flags", "variables", "file", "directory"), HARMFUL)
def test_a_blank_is_refused_unless_the_member_has_data(flags, variables, file, directory, data):
    with pytest.raises(ConfigError, match=r"(is empty|has no settings), so this member would"):
        config_of(flags, variables, file)
    path = Path(directory, "member", data)
    path.parent.mkdir(parents=True)
    path.touch()
    assert config_of(flags, variables, file).data_dir == directory


@pytest.mark.parametrize(("flags", "variables", "file"), HARMLESS)
def test_other_blanks_are_accepted(flags, variables, file):
    assert config_of(flags, variables, file).data_dir in ("data", "default.etcd", "m.etcd")


@pytest.mark.parametrize("flag", ["data-dir", "wal-dir"])
def test_a_directory_of_spaces_is_refused(flag):
    with pytest.raises(ConfigError, match="would start an empty member"):
        config_of(f"'--{flag}= '", {}, "")


def test_the_printed_path_starts_an_empty_member():
    with pytest.raises(ConfigError) as refused:
        config_of("", {"ETCD_NAME": "", "ETCD_DATA_DIR": ""}, "")
    [path] = re.findall(r"without data in (\S+)\. ", str(refused.value))
    assert config_of(f"--data-dir={path}", {"ETCD_NAME": ""}, "").data_dir == path
