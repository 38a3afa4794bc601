"""The ``kvstore`` command: selects the subcommand.

``server`` parses its own command line, in Go's flag syntax. So this module selects by the first
word, without argparse, which only our own subcommands use.
"""

from __future__ import annotations

import gc
import os
import sys
from collections.abc import Sequence
from itertools import pairwise
from typing import Final

from kvstore.text.spelling import did_you_mean, meant
from kvstore.version import version_lines

GC_OBJECTS: Final = 50_000
"""New objects between two collections. With the default of 700, they take a fifth of a start."""

NOT_HERE: Final = {
    "gateway": "a TCP forwarder; use any TCP load balancer, or give clients several endpoints",
    "grpc-proxy": "a caching proxy; clients connect to the members directly",
}
"""Subcommands of etcd that this program does not have, with the reasons."""

ETCDCTL_COMMANDS: Final = frozenset(
    ("alarm", "auth", "check", "compaction", "elect", "endpoint", "lease", "lock",
     "make-mirror", "member", "move-leader", "role", "txn", "user")
)  # fmt: skip

KEY_COMMANDS: Final = frozenset({"put", "get", "del", "watch"})

CLIENT_COMMANDS: Final = KEY_COMMANDS | {"history", "snapshot", "status", "ui"}
"""Commands whose flags may come first: etcdctl's documentation writes ``--endpoints=... get``."""

_COMMANDS: Final = CLIENT_COMMANDS.union(
    ("certs", "chaos", "defrag", "fault", "help", "local", "server", "version")
)

_SYNONYMS: Final = {"delete": "del", "rm": "del", "set": "put", "ls": "get", "log": "history",
                    "health": "status", "dashboard": "ui", "backup": "snapshot save",
                    "restore": "snapshot restore"}  # fmt: skip
"""Names that other programs use for our commands. They are suggested, not accepted."""

_USAGE = """Usage:

  kvstore server [flags]     run one member; the flags are etcd's
  kvstore local [options]    run a whole cluster on this machine
  kvstore fault NAME ...     inject a fault into that cluster, to test your own program
  kvstore put | get | del | watch ...
                             read and write keys; flags and output are etcdctl's
  kvstore history KEY        show how a key has changed, with diffs
  kvstore status [options]   say whether the cluster is healthy, and what helps if not
  kvstore ui [options]       serve a dashboard for any etcd cluster
  kvstore certs [options]    make the certificates of a cluster, and show the flags that use them
  kvstore snapshot ...       save, check or restore a snapshot; files and flags are etcd's
  kvstore defrag --data-dir DIR
                             defragment the database of a stopped member
  kvstore chaos [options]    inject faults into a real cluster and check its guarantees
  kvstore version            print the version (also: --version)
"""

EXIT_USAGE: Final = 2


def _is_server_flag(word: str) -> bool:
    name = word.lstrip("-").partition("=")[0]
    if not word.startswith("-") or name in ("debug", "h", "help", "v", "version"):
        return False
    from kvstore.flags.table import BY_NAME, REMOVED_BY_NAME

    return name in BY_NAME or name in REMOVED_BY_NAME


def _operands(words: Sequence[str]) -> list[int]:
    """Return the positions of the words that are neither flags nor values of connection flags."""
    from kvstore.cli.connection import FLAGS

    take_values = {f"--{name}" for name in FLAGS}
    return [
        at
        for at, (before, word) in enumerate(pairwise(["", *words]))
        if not word.startswith("-") and before not in take_values
    ]


def _command_first(words: list[str]) -> list[str]:
    """Move flags that precede a command to the place where that command expects them."""
    if not words or not words[0].startswith("-") or len(words) == 1:
        return words
    for at in _operands(words):
        if words[at] in CLIENT_COMMANDS | ETCDCTL_COMMANDS:
            end = at + (2 if words[at] == "snapshot" else 1)
            return [*words[at:end], *words[:at], *words[end:]]
    return words


def _command_meant(word: str) -> str:
    similar = meant(word, [*sorted(_COMMANDS), *_SYNONYMS, *sorted(ETCDCTL_COMMANDS)])
    return f"etcdctl {similar}" if similar in ETCDCTL_COMMANDS else _SYNONYMS.get(similar, similar)


def _unknown_command(words: Sequence[str]) -> str:
    """Return the error for words that name no command, with a suggestion if there is one."""
    if not words or not words[0]:
        return "no command given"
    if not words[0].startswith("-"):
        return f'unknown command "{words[0]}"{did_you_mean(_command_meant(words[0]))}'
    from kvstore.flags.table import BY_NAME

    if flag := meant(words[0].partition("=")[0], [*BY_NAME, "help", "version"]):
        return f'unknown command "{words[0]}"{did_you_mean(f"--{flag}")}'
    for word in (words[at] for at in _operands(words)):
        if word not in _COMMANDS and (similar := _command_meant(word)):
            return f'unknown command "{word}"{did_you_mean(similar)}'
    return f'expected a command before "{words[0]}"'


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command; return its exit code."""
    if arguments is None:  # the process is ours
        gc.set_threshold(GC_OBJECTS)
    words = list(sys.argv[1:] if arguments is None else arguments)
    as_etcd = arguments is None and os.path.basename(sys.argv[0]) == "etcd"
    if as_etcd or (words and _is_server_flag(words[0])):
        words.insert(0, "server")  # launchers made for etcd take a program and no subcommand
    words = _command_first(words)
    command, rest = (words[0], words[1:]) if words else ("", [])
    if command == "server" and rest and rest[0] in NOT_HERE:
        command = rest[0]
    if command == "server":
        from kvstore.cli import server

        return server.main(rest)
    if command == "local":
        from kvstore.cli import local

        return local.main(rest)
    if command == "fault":
        from kvstore.cli import fault

        return fault.main(rest)
    if command == "certs":
        from kvstore.cli import certs

        return certs.main(rest)
    if command == "snapshot":
        from kvstore.cli import snapshot

        return snapshot.main(rest)
    if command == "defrag":
        from kvstore.cli import defrag

        return defrag.main(rest)
    if command in KEY_COMMANDS:
        from kvstore.cli import keys

        return keys.main(words)
    if command == "history":
        from kvstore.cli import history

        return history.main(rest)
    if command == "status":
        from kvstore.cli import status

        return status.main(rest)
    if command == "ui":
        from kvstore.cli import ui

        return ui.main(rest)
    if command == "chaos":
        # Run as a separate program: the server must not depend on the code that breaks it.
        # -P: modules in the working directory must not hide ours.
        os.execv(sys.executable, [sys.executable, "-P", "-m", "jepsen", *words])
    if command in ("version", "--version", "-version") or words == ["-v"]:
        sys.stdout.write(version_lines())
        return 0
    if command in ("help", "-h", "--help"):
        sys.stdout.write(_USAGE)
        return 0
    if command in NOT_HERE:
        sys.stderr.write(f"kvstore: {command} is not part of this program: {NOT_HERE[command]}\n")
        return EXIT_USAGE
    if command in ETCDCTL_COMMANDS:
        sys.stderr.write(f"kvstore: use etcdctl for {command}; all its commands work here\n")
        return EXIT_USAGE
    sys.stderr.write(f"kvstore: {_unknown_command(words)}\n{_USAGE}")
    return EXIT_USAGE
