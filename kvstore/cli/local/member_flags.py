"""Checks the server flags that ``kvstore local --flags`` passes to every member."""

import shlex
from argparse import ArgumentTypeError
from collections.abc import Sequence
from fnmatch import fnmatchcase
from typing import Final

from kvstore.server.flags.sources import UsageError, parse_command_line

_RESERVED: Final = {
    "name": "the members are always infra1, infra2 and so on",
    "initial-cluster* discovery*": "use --size",
    "data-dir wal-dir": "use --data-dir outside of --flags",
    "*-client-urls *-client-http-urls *-peer-urls": "use --base-port or --client-address",
    "*cert-file *key-file *trusted-ca-file *client-cert-auth *auto-tls peer-cert-allowed-*": (
        "use --tls"
    ),
    "log-format log-outputs": "use --logs",
    "join* force-new-cluster": "use --repair",
    "config-file": "pass the file's settings as flags",
}
"""Patterns of the flags that would break the cluster's layout -> advice on what to use instead."""


def parse_flags(text: str) -> list[str]:
    """Split the value of ``--flags`` as a shell would. Raises ArgumentTypeError."""
    try:
        words = shlex.split(text)
        parsed = parse_command_line(words)
    except (UsageError, ValueError) as error:
        raise ArgumentTypeError(str(error)) from None
    if parsed.help or parsed.positional or "--" in words or "version" in parsed.values:
        raise ArgumentTypeError(f"expected only settings of kvstore server --help, not {text!r}")
    for name in parsed.values:
        for patterns, advice in _RESERVED.items():
            if any(fnmatchcase(name, pattern) for pattern in patterns.split()):
                raise ArgumentTypeError(f"kvstore local controls --{name} itself; {advice}")
    return words


def attach_value(arguments: Sequence[str]) -> list[str]:
    """Turn ``--flags --x`` into ``--flags=--x``, or argparse would take the value for an option."""
    words: list[str] = []
    for word in arguments:
        if words[-1:] == ["--flags"]:
            words[-1] += f"={word}"
        else:
            words.append(word)
    return words


def advice_for(unknown: Sequence[str]) -> str:
    """Return advice for unknown arguments of ``kvstore local`` that the server knows; else ""."""
    try:
        parse_flags(text := shlex.join(unknown))
    except ArgumentTypeError:
        return ""
    return f". To pass that to every member, use --flags={shlex.quote(text)}"
