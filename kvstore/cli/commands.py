"""The table of commands. Dispatch, help, suggestions, completion and the reference all read it.

A command's module has either `ACTIONS` (see `actions`), or ``main(words)`` and ``parser()``. If the
command connects, ``main`` also gets the environment. A module is imported only when it is needed.
"""

import importlib
import os
import sys
from collections.abc import Mapping
from types import ModuleType
from typing import Final, NamedTuple


class Command(NamedTuple):
    """One word after ``kvstore``.

    Attributes:
        module: its module in this package, or "" if `main` runs the command itself.
        connects: it takes the `global_flags`, which may also come before it.
        synonyms: what other programs call it. These are suggested, not accepted.
    """

    module: str
    summary: str
    connects: bool = True
    synonyms: tuple[str, ...] = ()

    def load(self) -> ModuleType:
        return importlib.import_module(f"kvstore.cli.{self.module}")


GROUPS: Final[Mapping[str, Mapping[str, Command]]] = {
    "Run a cluster": {
        "local": Command("local_command", "run a whole cluster on this machine", False),
        "server": Command("server", "run one member; the flags are etcd's", False),
        "certs": Command("certs", "make certificates, and show each host's command", False),
    },
    "Read and write": {
        "put": Command("keys", "write a key", synonyms=("set",)),
        "get": Command("keys", "read keys", synonyms=("ls",)),
        "del": Command("keys", "delete keys", synonyms=("delete", "rm")),
        "watch": Command("watch", "print changes as they happen"),
        "txn": Command("txn", "run a transaction from standard input"),
        "history": Command("history", "show how a key has changed, with diffs"),
        "lease": Command("lease", "grant, renew, list and revoke leases"),
        "lock": Command("lock", "hold a lock, or run a command under it"),
        "elect": Command("lock", "take part in an election, or observe it"),
        "export": Command("transfer", "print keys as JSON lines", synonyms=("dump",)),
        "import": Command("transfer", "write the keys of such a file", synonyms=("load",)),
    },
    "Look after a cluster": {
        "status": Command("status", "say what is wrong, and what helps", synonyms=("health",)),
        "ui": Command("ui", "serve a dashboard", synonyms=("dashboard",)),
        "du": Command("du", "show what fills the database", synonyms=("size", "usage")),
        "monitor": Command("monitor", "print the calls of all clients, and their totals"),
        "log": Command("log", "print the end of the members' Raft logs", False),
        "endpoint": Command("endpoint", "ask members for their health, status or hash"),
        "member": Command("member", "list, add, promote, update and remove members"),
        "move-leader": Command("member", "let another member lead"),
        "alarm": Command("space", "list and disarm alarms"),
        "compaction": Command("space", "discard the history before a revision"),
        "defrag": Command("space", "shrink the databases of members"),
        "snapshot": Command("snapshot", "save, check or restore a snapshot"),
        "user": Command("users", "manage users"),
        "role": Command("users", "manage roles and their permissions"),
        "auth": Command("users", "turn authentication on or off"),
    },
    "Test with faults": {
        "fault": Command("fault", "inject a fault into the local cluster", False),
        "chaos": Command("", "check a program, or a cluster's guarantees, under faults", False),
    },
    "Other": {
        "completion": Command("completion", "print a completion script for a shell", False),
        "version": Command("", "print the version (also: --version)", False),
        "help": Command("", "list the commands, or print the help of one", False),
    },
}
COMMANDS: Final = {name: each for group in GROUPS.values() for name, each in group.items()}
SYNONYMS: Final = {
    **{word: name for name, command in COMMANDS.items() for word in command.synonyms},
    "backup": "snapshot save",
    "restore": "snapshot restore",
}
NOT_ON_WINDOWS: Final = {
    name for name, each in COMMANDS.items() if not each.connects and name not in ("version", "help")
}

NOT_HERE: Final = {
    "gateway": "a TCP forwarder; use any TCP load balancer, or give clients several endpoints",
    "grpc-proxy": "a caching proxy; clients connect to the members directly",
}
"""Subcommands of etcd that this program does not have, with the reasons."""
ONLY_IN_ETCDCTL: Final = ("check", "make-mirror")
IN_ETCDCTL: Final = (
    "alarm",
    "auth",
    "compaction",
    "completion",
    "defrag",
    "del",
    "elect",
    "endpoint",
    "get",
    "help",
    "lease",
    "lock",
    "member",
    "move-leader",
    "put",
    "role",
    "snapshot",
    "txn",
    "user",
    "version",
    "watch",
    *ONLY_IN_ETCDCTL,
)
"""etcdctl's commands, the only ones that may be abbreviated, so that a prefix means the same."""


def program_name() -> str:
    """Return the name by which this program was started. A link may call it etcd or etcdctl."""
    return os.path.basename(sys.argv[0])


def runs_as_etcdctl() -> bool:
    return program_name() == "etcdctl"


def client_name() -> str:
    """Return what usage texts and advice call this program."""
    return "etcdctl" if runs_as_etcdctl() else "kvstore"


def usage() -> str:
    lines = ["Usage: kvstore COMMAND [options]. COMMAND --help shows the options."]
    for heading, group in GROUPS.items():
        lines += ["", f"{heading}:"]
        lines += [f"  kvstore {name:12} {command.summary}" for name, command in group.items()]
    return "\n".join(lines) + "\n"
