"""The ``kvstore`` command: selects the subcommand.

``server`` parses its own command line, in Go's flag syntax. So this module selects by the first
word, without argparse, which only our own subcommands use.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from typing import Final

from kvstore.version import version_lines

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

CLIENT_COMMANDS: Final = KEY_COMMANDS | {"status", "ui"}
"""Commands whose flags may come first: etcdctl's documentation writes ``--endpoints=... get``."""

_USAGE = """Usage:

  kvstore server [flags]     run one member; the flags are etcd's
  kvstore local [options]    run a whole cluster on this machine
  kvstore fault NAME ...     inject a fault into that cluster, to test your own program
  kvstore put | get | del | watch ...
                             read and write keys; flags and output are etcdctl's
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
    if not word.startswith("-") or name in ("debug", "h", "help", "version"):
        return False
    from kvstore.cli.flag_table import BY_NAME, REMOVED_BY_NAME

    return name in BY_NAME or name in REMOVED_BY_NAME


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command; return its exit code."""
    words = list(sys.argv[1:] if arguments is None else arguments)
    as_etcd = arguments is None and os.path.basename(sys.argv[0]) == "etcd"
    if as_etcd or (words and _is_server_flag(words[0])):
        words.insert(0, "server")  # launchers made for etcd take a program and no subcommand
    if words and words[0].startswith("--") and (named := CLIENT_COMMANDS.intersection(words)):
        words.insert(0, words.pop(min(map(words.index, named))))
    command, rest = (words[0], words[1:]) if words else ("", [])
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
    if command in ("version", "--version", "-version"):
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
    problem = f'unknown command "{command}"' if command else "no command given"
    sys.stderr.write(f"kvstore: {problem}\n{_USAGE}")
    return EXIT_USAGE
