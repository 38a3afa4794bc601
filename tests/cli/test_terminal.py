"""Stored text cannot control a terminal, and a pipe gets the exact bytes."""

import io
import re
import shlex
import sys

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from kvstore.cli import terminal
from kvstore.cli.main import main
from kvstore.pb import rpc_pb2
from kvstore.testing import Cluster
from tests.cli.here import output
from tests.cli.terminal import on_terminal

CONTROL = re.compile(r"[\x00-\x08\x0b\x0c\x0e-\x1f\x7f-\x9f]|\r(?!\n)")
COLOUR = re.compile(r"\x1b\[(0|1|2|3\d)m")
TRAP = "mark\x1b]52;c;aGk=\x07\x9b2J\rend"


class Screen(io.TextIOWrapper):
    def __init__(self):
        super().__init__(io.BytesIO(), "utf-8", "surrogateescape", "\n")

    def isatty(self):
        return True

    @property
    def shown(self):
        self.flush()
        return self.buffer.getvalue().decode()


def shown(*writes):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("sys.stdout", screen := Screen())
        with terminal.guarding():
            sys.stdout.buffer.writelines(writes)
    return screen.shown


@given(st.lists(st.binary() | st.text().map(str.encode)))
@example([b"\xc2", b"\x9b2J"])
@example([b"\r", b"\x1b[K\x9b\xc2\x9d"])
def test_no_sequence_of_writes_sends_a_control_character_or_invalid_utf_8(writes):
    assert not CONTROL.search(shown(*writes))


def test_ordinary_text_is_unchanged():
    text = "naïve\t日本語 👩\u200d💻 \\x1b\r\nnext\n"
    assert shown(text.encode()) == text


@pytest.fixture(scope="module")
def trapped(tmp_path_factory):
    """A member whose key, value, user, role and permission all hold the trap."""
    directory = tmp_path_factory.mktemp("trapped")
    with Cluster(1, directory, links=False) as cluster:
        cluster.start()
        client = cluster.client()
        client.call("Lease/LeaseGrant", rpc_pb2.LeaseGrantRequest(ID=16, TTL=600))
        for value in (TRAP, f"{TRAP}\n{TRAP}"):
            client.put(f"{TRAP}/1", value, lease=16)
        for line in (
            "user add {0} --no-password",
            "role add {0}",
            "role grant-permission {0} read {0}",
            "user grant-role {0} {0}",
        ):
            output(cluster, line.format(shlex.quote(TRAP)))
        yield cluster


@pytest.mark.medium
@pytest.mark.parametrize(
    "line",
    [
        "get --prefix mark",
        "get --prefix mark --decode",
        "get --prefix mark -w fields",
        "put {0}/1 {0} --prev-kv --ignore-lease",
        "history {0}/1",
        "export",
        "du",
        "lease timetolive 10 --keys",
        "user list",
        "user get {0} --detail",
        "role get {0}",
        "role get {0} -w table",
    ],
)
def test_a_command_shows_stored_text_escaped(trapped, monkeypatch, line):
    monkeypatch.setattr("sys.stdout", screen := Screen())
    words = shlex.split(line.format(shlex.quote(TRAP)))
    assert main(words, {"ETCDCTL_ENDPOINTS": trapped.endpoints[0]}) == 0
    assert "mark" in screen.shown
    assert not CONTROL.search(COLOUR.sub("", screen.shown))


@pytest.mark.medium
def test_a_pipe_gets_the_exact_bytes_while_a_terminal_gets_escapes(trapped):
    words = ["get", "--prefix", "--keys-only", "mark", f"--endpoints={trapped.endpoints[0]}"]
    assert on_terminal("stderr", *words).piped == f"{TRAP}/1\n\n"
    escaped = r"mark\x1b]52;c;aGk=\x07\x9b2J\x0dend/1"
    assert on_terminal("stdout", *words).terminal.split() == [escaped]


def test_an_error_message_is_escaped(monkeypatch, tmp_path):
    monkeypatch.setattr("sys.stderr", screen := Screen())
    assert main(["log", f"--data-dir={tmp_path / TRAP}"], {})
    assert "mark" in screen.shown
    assert not CONTROL.search(screen.shown)


@pytest.mark.medium
def test_the_help_keeps_its_colours():
    usage = on_terminal("stdout", "get", "--help").terminal
    assert "\x1b[" in usage
    assert r"\x1b" not in usage
