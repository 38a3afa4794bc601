"""``kvstore certs``: makes the certificates of a cluster, and shows the commands that use them."""

from __future__ import annotations

import argparse
import ipaddress
import re
import shlex
import sys
from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Final, NoReturn

from kvstore.certs import (
    AUTHORITY,
    DEFAULT_HOSTS,
    MAX_YEARS,
    PEER,
    SERVER,
    CertsError,
    Entry,
    Folder,
    make_certificates,
)
from kvstore.cli.parser import Parser
from kvstore.text.table import table
from kvstore.tls.certificates import (
    expires_soon,
    valid_until,
)

DEFAULT_CLIENTS: Final = "root"
MAX_USER_NAME: Final = 64
"""Longest common name in a certificate (RFC 5280)."""

_HOST_NAME: Final = re.compile(r"(\*\.)?[a-z0-9_]([\w-]*[a-z0-9])?(\.[a-z0-9_]([\w-]*[a-z0-9])?)*",
                               re.ASCII | re.IGNORECASE)  # fmt: skip


def main(arguments: Sequence[str]) -> int:
    """Run ``kvstore certs`` with ``arguments``; return the exit code."""
    options = _arguments(arguments)
    folder, now = Folder(options.dir), datetime.now(UTC)
    hosts = options.hosts or folder.hosts() or DEFAULT_HOSTS
    try:
        entries = make_certificates(
            folder, hosts, options.clients, now, years=options.years, force=options.force
        )
    except CertsError as error:
        sys.stderr.write(f"kvstore certs: {error}\n")
        return 1
    sys.stdout.write(_report(folder, entries, hosts[0], options.clients, now))
    # Renewing them unasked could give a revoked user a valid certificate again.
    users = {path.stem.removeprefix("client-") for path in folder.path.glob("client-*.crt")}
    if options.force and (left := sorted(users - set(options.clients))):
        sys.stderr.write(f"kvstore certs: not in --clients, so not renewed: {', '.join(left)}\n")
    return 0


def _report(
    folder: Folder, entries: Sequence[Entry], host: str, users: Sequence[str], now: datetime
) -> str:
    rows = [("CERTIFICATE", "FOR", "VALID UNTIL", "")]
    for entry in entries:
        until = f"{valid_until(entry.pair.certificate):%Y-%m-%d}"
        state = "new" if entry.new else "kept"
        if not entry.new and expires_soon(entry.pair.certificate, now):
            state = "kept; ends soon, renew it with --force"
        rows.append((str(folder.files(entry.name)[0]), entry.owner, until, state))
    text = f"""{table(rows)}

The key of each is next to it, as .key. All members need {AUTHORITY}.crt, {SERVER}.* and {PEER}.*.
Keep {AUTHORITY}.key to yourself: whoever has it can make certificates.

Start each member with https:// in all its URLs, and with these flags:

    {_pasted(folder.server_flags())}
"""
    if users:
        host = f"[{host}]" if ":" in host else host
        flags = [f"--endpoints=https://{host}:2379", *folder.client_flags(users[0])]
        text += f"""
Then connect as {users[0]}:

    {_pasted(flags, "etcdctl endpoint health")}
"""
    return text


def _pasted(flags: Sequence[str], command: str = "") -> str:
    """Return a command and its flags for a shell, each flag on its own line."""
    return " \\\n    ".join([*filter(None, [command]), *map(shlex.quote, flags)])


def _arguments(arguments: Sequence[str]) -> argparse.Namespace:
    parser = Parser(
        prog="kvstore certs",
        description="Make the certificates of a cluster: an authority, and what it signs for the "
        "members and their clients. Files that exist are kept.",
        epilog="Members use new files from the next connection on, without a restart.",
    )
    parser.add_argument(
        "--dir", type=Path, default=Path("certs"), help="where to put the files (%(default)s)"
    )
    parser.add_argument(
        "--hosts",
        type=_hosts,
        help="names and IP addresses of all members, as clients and members dial them "
        f"(those of the existing certificate, else {','.join(DEFAULT_HOSTS)})",
    )
    parser.add_argument(
        "--clients",
        type=_users,
        default=DEFAULT_CLIENTS,
        help="names of users, each with a certificate of its own (%(default)s)",
    )
    parser.add_argument(
        "--years", type=_years, default=1, help=f"validity, 1 to {MAX_YEARS} (%(default)s)"
    )
    parser.add_argument(
        "--force", action="store_true", help="replace what exists, except for the authority"
    )
    return parser.parse_args(arguments)


def _words(text: str) -> list[str]:
    return list(dict.fromkeys(word.strip() for word in text.split(",") if word.strip()))


def _hosts(text: str) -> list[str]:
    return [_host(word) for word in _words(text)] or _invalid("at least one host is needed")


def _host(text: str) -> str:
    try:
        return str(ipaddress.ip_address(text.strip("[]")))
    except ValueError:
        if len(text) > 253 or not _HOST_NAME.fullmatch(text):
            return _invalid(f"{text!r} is neither a host name nor an IP address")
        return text


def _users(text: str) -> list[str]:
    for name in (users := _words(text)):
        if "/" in name or "\0" in name or len(name) > MAX_USER_NAME:
            _invalid(f"{name!r} is not usable as a name: at most {MAX_USER_NAME} characters, no /")
        if name in (SERVER, PEER):
            _invalid(f"{name!r} is the name of the members themselves")
    return users


def _years(text: str) -> int:
    if not text.isascii() or not text.isdigit() or not 1 <= int(text) <= MAX_YEARS:
        _invalid(f"{text!r} is not a number from 1 to {MAX_YEARS}")
    return int(text)


def _invalid(text: str) -> NoReturn:
    raise argparse.ArgumentTypeError(text)
