"""The commands, the Python clients, ``--join`` and discovery read their settings alike."""

import asyncio
import contextlib
import os
import tempfile
from pathlib import Path
from unittest import mock

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from kvstore.cli import global_flags
from kvstore.cli.completion import parser_of
from kvstore.cli.connection import connect, settings_of
from kvstore.cli.main import main
from kvstore.client import AsyncClient, Client, ClientError, InvalidSetting
from kvstore.client.settings import from_environment
from kvstore.cluster.processes.launch import PROGRAM
from kvstore.server.bootstrap import discovery, self_join
from kvstore.server.flags.settings import build_config
from kvstore.server.flags.sources import UsageError, parse_command_line, read_settings
from kvstore.text.connection_flags import variable_of
from tests.client.drawn import files
from tests.client.drawn.choices import USUAL
from tests.client.drawn.members import PASSWORDS, Members
from tests.client.peers import WAIT_S

pytestmark = pytest.mark.medium

SWITCHES = {"true": True, "1": True, "false": False, "F": False, "no": None, "off": None}
SECONDS = {"90s": 90, "1m1.5s": 61.5, "120000ms": 120, "75": 75, "80.5": 80.5}
DURATIONS = ("command-timeout", "keepalive-time", "keepalive-timeout")
LOGINS = {
    "joined": {"user": f"app:{PASSWORDS['app']}"},
    "apart": {"user": "app", "password": PASSWORDS["app"]},
    "a name with a colon": {"user": "system:app", "password": PASSWORDS["system:app"]},
    "a wrong password": {"user": "app:wrong"},
}
REFUSALS = (InvalidSetting, UsageError, SystemExit, discovery.DiscoveryFailed, self_join.JoinError)
JOIN_FLAGS = ("endpoints", "cacert", "cert", "key", "user")


@pytest.fixture(scope="module")
def members():
    with Members() as members:
        members.start(PROGRAM)
        yield members


@pytest.fixture(scope="module")
def paths(members):
    """The files ``cacert``, ``cert`` and ``key`` that the members accept."""
    directory = Path(tempfile.mkdtemp(dir=members.directory))
    return files.write_authorities(USUAL, directory)[0] | files.write_pair(USUAL, directory)


def command(flags):
    words = [f"--{name}={value}" for name, value in flags.items()]
    return connect(settings_of(parser_of("get").read([*words, "--dial-timeout=0"])))


def with_variables(kind, flags):
    variables = {variable_of(name): str(value) for name, value in flags.items()}
    with mock.patch.dict(os.environ, variables, ETCDCTL_DIAL_TIMEOUT="0"):
        return kind()


def config_of(*words):
    return build_config(read_settings(parse_command_line(words), {}))


def discovering(flags):
    words = ["--discovery-token=t", "--discovery-dial-timeout=0"]
    for name, value in flags.items():
        unit = "s" if name in DURATIONS and value[-1].isdigit() else ""  # etcd's server needs it
        words.append(f"--discovery-{name.replace('command', 'request')}={value}{unit}")
    return discovery._connect(config_of(*words).discovery)


def joining(flags):
    words = [f"--join-{name}={value}".replace("-endpoints", "") for name, value in flags.items()]
    config = config_of(*words)
    return self_join._connect(config, config.join.endpoints, timeout_s=WAIT_S)


def read(client, key):
    """Return whether a client may read a key, and close it."""

    async def read_on_a_loop():
        async with client:
            await client.get(key)

    try:
        if isinstance(client, AsyncClient):
            asyncio.run(read_on_a_loop())
        else:
            with client:
                client.get(key)
    except ClientError:
        return False
    return True


def uses_tls(flags):
    """etcd's rule: a scheme decides. Without one, any file or a demand turns TLS on."""
    scheme, has_scheme, _ = flags["endpoints"].partition("://")
    demanded = SWITCHES[flags.get("insecure-transport", "true")] is False
    return scheme == "https" if has_scheme else demanded or bool({"cacert", "cert"} & set(flags))


def is_refused(reader, flags):
    allows_plain_text = SWITCHES[flags.get("insecure-transport", "true")]
    if allows_plain_text is None:  # programs that use TLS anyway have always worked
        return reader not in ("Client", "AsyncClient") or not uses_tls(flags)
    wants_tls = not allows_plain_text or bool({"cacert", "cert"} & set(flags))
    return wants_tls and not uses_tls(flags)  # each drawn login has a password


READERS = {
    "command": command,
    "Client": lambda flags: with_variables(Client, flags),
    "AsyncClient": lambda flags: with_variables(AsyncClient, flags),
    "discovery": discovering,
    "--join": joining,
}


@settings(max_examples=60, deadline=None)
@given(
    port=st.sampled_from(["TLS", "mutual TLS", "plain"]),
    scheme=st.sampled_from(["", "https://", "http://"]),
    given_files=st.sampled_from([("cacert",), ("cacert", "cert", "key"), ("cert", "key"), ()]),
    system_trusts=st.booleans(),
    login=st.sampled_from([*LOGINS]),
    others=st.fixed_dictionaries(
        {},
        optional={"insecure-transport": st.sampled_from([*SWITCHES])}
        | dict.fromkeys(DURATIONS, st.sampled_from([*SECONDS])),
    ),
)
@example("TLS", "https://", ("cacert",), False, "joined", {})
@example("mutual TLS", "", ("cacert", "cert", "key"), False, "apart", {})
@example("plain", "", (), False, "joined", {"insecure-transport": "no"})
@example("TLS", "", ("cacert",), False, "joined", {"insecure-transport": "no"})
@example("TLS", "", (), True, "joined", {"insecure-transport": "false"})
@example("plain", "", (), False, "a name with a colon", {"keepalive-time": "75"})
def test_all_readers_give_drawn_settings_the_same_meaning(
    members, paths, port, scheme, given_files, system_trusts, login, others
):
    drawn = {"endpoints": f"{scheme}127.0.0.1:{members.ports[port]}", **LOGINS[login], **others}
    drawn |= {name: paths[name] for name in given_files}
    system = {"SSL_CERT_FILE": str(paths["cacert"] if system_trusts else os.devnull)}
    key = "system:app" if login == "a name with a colon" else "app"
    for reader, make in READERS.items():
        flags = drawn
        if reader == "--join":
            flags = {name: drawn[name] for name in JOIN_FLAGS if name in drawn}
            flags |= LOGINS["joined"] if login == "apart" else {}
        with mock.patch.dict(os.environ, system, SSL_CERT_DIR=os.devnull, clear=True):
            if is_refused(reader, flags):
                with pytest.raises(REFUSALS):
                    make(flags)
                continue
            client = make(flags)
        check_durations(getattr(client, "_async", client)._connection.settings, flags)

        is_trusted = system_trusts or "cacert" in flags
        is_admitted = port == "TLS" or (port == "mutual TLS" and "cert" in flags)
        connects = is_trusted and is_admitted if uses_tls(flags) else port == "plain"
        lacks_password = login == "a name with a colon" and "password" not in flags
        logs_in = login != "a wrong password" and not lacks_password
        assert read(client, key) == (connects and logs_in), reader


def check_durations(found, flags):
    options = dict(found.channel_options())
    seconds = {
        "command-timeout": found.timeout_s,
        "keepalive-time": options["grpc.keepalive_time_ms"] / 1000,
        "keepalive-timeout": options["grpc.keepalive_timeout_ms"] / 1000,
    }
    for name in flags.keys() & seconds.keys():
        assert seconds[name] == SECONDS[flags[name]]


def test_a_misspelt_name_of_a_variable_is_reported_without_its_value(caplog, capsys):
    known = dict.fromkeys(map(variable_of, [*global_flags.FLAGS, "api", "hex", "write-out"]), "")
    environment = known | {"ETCDCTL_ENDPOINTS": "a:1", "ETCDCTL_INSECURE_TRANSPOR": "secret"}
    warning = "ETCDCTL_INSECURE_TRANSPOR is ignored: there is no such variable"

    from_environment(environment)
    with contextlib.suppress(SystemExit):
        main(["get", "--help"], environment)

    assert caplog.messages == [warning]
    assert capsys.readouterr().err == f"Warning: {warning}\n"
