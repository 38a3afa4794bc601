"""Read a key with the same settings through etcdctl, ``kvstore`` and the Python clients."""

import asyncio
import contextlib
import io
import json
import logging
import os
import re
import subprocess
import tempfile
from pathlib import Path
from unittest import mock

from kvstore.client import AsyncClient, Client, ClientError
from tests.cli.here import run_here
from tests.client.drawn import files
from tests.client.drawn.choices import CHOICES, LENIENT, USUAL, Limit, Mistake
from tests.client.drawn.members import PASSWORDS
from tests.client.peers import WAIT_S
from tests.harness.etcd_programs import etcd_binary

REFUSAL_S = 0.3
"""Time for an etcdctl that is expected to fail, since it retries until its deadline."""


def _endpoints(case, members):
    scheme = case["scheme"]
    live = f"{scheme}{case['host']}:{members.ports[case['port']]}"
    dead = f"{scheme}127.0.0.1:{members.ports['dead']}"
    if case["host"] == "a socket":
        return f"unix{'s' * (scheme.lower() == 'https://')}://{members.socket(case['port'])}"
    return {
        "one": live,
        "twice": f"{live},{live}",
        "a dead one first": f"{dead},{live}",
        "a dead one last": f"{live},{dead}",
        "final slash": f"{live}/",
        "final comma": f"{live},",
        "with a path": f"{live}/v3",
    }[case["endpoints"]]


def _login(case):
    user, password = case["user"], PASSWORDS[case["user"]]
    return {
        "apart": {"user": user, "password": password},
        "joined": {"user": f"{user}:{password}"},
        "none": {},
        "only a password": {"password": password},
        "wrong password": {"user": user, "password": "wrong"},
        "joined and apart": {"user": f"{user}:{password}", "password": password},
        "empty password": {"user": f"{user}:"},
    }[case["login"]]


def _as_variables(settings):
    return {f"ETCDCTL_{name.upper().replace('-', '_')}": value for name, value in settings}


class Trial:
    """One case. Each method that is named after a program returns its error, or "" if it works."""

    def __init__(self, members, unusual):
        self._case = case = USUAL | unusual
        members.present(case)
        directory = Path(tempfile.mkdtemp(dir=members.directory))
        settings, self._system = files.write_authorities(case, directory)
        settings |= files.write_pair(case, directory) | _login(case)
        settings |= [case["other"].split("=")] if case["other"] else []
        self._settings = [*settings.items(), ("endpoints", _endpoints(case, members))]
        flags = {"flags": self._settings, "variables": [], "both in turn": self._settings[::2]}
        flags = flags[case["given as"]]
        self._flags = [f"--{name}={value}" for name, value in flags]
        self._variables = _as_variables(each for each in self._settings if each not in flags)
        self._key = case["user"] if case["login"].startswith(("apart", "joined")) else "client"

    def etcdctl(self, timeout_s):
        limits = (f"--dial-timeout={timeout_s}s", f"--command-timeout={timeout_s}s")
        command = [etcd_binary("etcdctl"), *self._flags, *limits, "get", self._key]
        variables = self._system | self._variables
        done = subprocess.run(command, env=variables, capture_output=True, timeout=3 * WAIT_S)
        return done.stderr.decode(errors="replace") if done.returncode else ""

    def _command(self, *words):
        # Without a dial timeout, a failure is reported at once.
        limits = ("--dial-timeout=0", f"--command-timeout={WAIT_S}s")
        with mock.patch.dict(os.environ, self._system, clear=True):
            return run_here([*words, *limits], self._variables)

    def get(self):
        done = self._command("get", self._key, *self._flags)
        return done.stderr if done.returncode else ""

    def status(self):
        flags = [flag for flag in self._flags if not flag.startswith("--keepalive")]
        with mock.patch("kvstore.cli.status.FRESH_S", 0):
            done = self._command("status", "-w", "json", *flags)
        members = json.loads(done.stdout)["members"] if done.stdout else []
        serving = [m for m in members if m["serves"] and not m["login_error"]]
        # aiohttp has no TLS on a Unix socket, and OpenSSL checks even a trusted leaf's usage.
        excused = {"a socket", "only for clients"} & set(self._case.values())
        if any(m["has_metrics"] or excused for m in serving):
            return ""
        return done.stderr + str([m["error"] or m["login_error"] or "no metrics" for m in members])

    def client(self):
        def read():
            with Client(timeout_s=WAIT_S, dial_timeout_s=0) as client:
                client.get(self._key)

        return self._python(read)

    def async_client(self):
        async def read():
            async with AsyncClient(timeout_s=WAIT_S, dial_timeout_s=0) as client:
                await client.get(self._key)

        return self._python(lambda: asyncio.run(read()))

    def _python(self, read):
        variables = self._system | _as_variables(self._settings)
        with mock.patch.dict(os.environ, variables, clear=True), _client_log() as logged:
            try:
                read()
            except (ClientError, OSError) as error:
                return f"{logged.getvalue()}{type(error).__name__}: {error}"
        return ""

    def _is_lenient(self):
        """Return whether the choices together may work although etcdctl fails."""
        chosen = set(self._case.values())
        return (
            self._case["port"] == "plain"  # only etcdctl reads TLS files that it does not use
            or {"the leaf", "only for clients"} <= chosen  # grpcio lets a trusted leaf do anything
        )

    def judge(self):
        """Assert that each of our programs works or names a cause. Return the kind of outcome."""
        kinds = [CHOICES[aspect][choice] for aspect, choice in self._case.items()]

        def names(error, wanted):
            return any(isinstance(kind, wanted) and re.search(kind.cause, error) for kind in kinds)

        programs = (self.get, self.status, self.client, self.async_client)
        errors = {program.__name__: error for program in programs if (error := program())}
        for program, error in errors.items():
            assert names(error, Mistake | Limit), f"{program} does not name the cause: {error}"
        must_work = not errors and LENIENT not in kinds and not self._is_lenient()
        if refusal := self.etcdctl(WAIT_S if must_work else REFUSAL_S):
            assert not must_work, f"only etcdctl fails: {refusal}"
            return "both fail" if errors else "only etcdctl fails"
        for program, error in errors.items():
            assert names(error, Limit), f"etcdctl works, but {program} fails: {error}"
        return "a named limit" if errors else "both work"


@contextlib.contextmanager
def _client_log():
    log, handler = logging.getLogger("kvstore.client"), logging.StreamHandler(io.StringIO())
    log.addHandler(handler)
    try:
        yield handler.stream
    finally:
        log.removeHandler(handler)
