"""``kvstore certs``: makes the certificates of a cluster, and shows the commands that use them."""

import argparse
import ipaddress
import re
import shlex
import sys
from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Final, NoReturn

from kvstore.cli.parser import Parser
from kvstore.cluster.credentials.certs import (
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
from kvstore.cluster.credentials.rotation import STEPS, Rotation
from kvstore.text.table import table
from kvstore.tls.certificates import (
    expires_soon,
    valid_until,
)

DEFAULT_CLIENTS: Final = "root"
CLIENT_PORT: Final = 2379
PEER_PORT: Final = 2380
MAX_USER_NAME: Final = 64
"""Longest common name in a certificate (RFC 5280)."""

_HOST_NAME: Final = re.compile(r"(\*\.)?[a-z0-9_]([\w-]*[a-z0-9])?(\.[a-z0-9_]([\w-]*[a-z0-9])?)*",
                               re.ASCII | re.IGNORECASE)  # fmt: skip


def main(arguments: Sequence[str]) -> int:
    options = parser().parse_args(arguments)
    folder = Folder(options.dir)
    now = datetime.now(UTC)
    if options.rotate_ca:
        if options.force or options.hosts or options.aliases:
            parser().error(
                "--rotate-ca keeps the hosts, and takes no --hosts, --aliases or --force"
            )
        try:
            sys.stdout.write(_rotate(folder, options, now))
        except (CertsError, OSError) as error:
            sys.stderr.write(f"kvstore certs: {error}\n")
            return 1
        return 0
    old_hosts = folder.hosts()
    members = _members(options.hosts or (() if old_hosts else DEFAULT_HOSTS))
    hosts = [*dict.fromkeys([*(options.hosts or old_hosts or DEFAULT_HOSTS), *options.aliases])]
    try:
        entries = make_certificates(
            folder, hosts, options.clients, now, years=options.years, force=options.force
        )
    except CertsError as error:
        sys.stderr.write(f"kvstore certs: {error}\n")
        return 1
    sys.stdout.write(
        _report(folder, entries, now) + _commands(folder, members, hosts, options.clients)
    )
    # Renewing unlisted users could give a revoked user a valid certificate again.
    users = {path.stem.removeprefix("client-") for path in folder.path.glob("client-*.crt")}
    if options.force and (not_renewed := sorted(users - set(options.clients))):
        sys.stderr.write(
            f"kvstore certs: not in --clients, so not renewed: {', '.join(not_renewed)}\n"
        )
    return 0


def _rotate(folder: Folder, options: argparse.Namespace, now: datetime) -> str:
    """Do one step of a rotation, and return what it did and what comes next."""
    rotation = Rotation(folder)
    trusted, _ = folder.files(AUTHORITY)
    copy = "Copy the files to all members and clients"
    if options.rotate_ca == "add":
        rotation.add(now)
        return f"{trusted} has the old CA and the new one.\n{copy}, then run --rotate-ca=switch.\n"
    if options.rotate_ca == "drop":
        rotation.drop()
        others = ", ".join(map(repr, rotation.others()))
        note = others and f"It still trusts {others}. Remove each one that you do not need.\n"
        return f"{trusted} no longer has the old CA.\n{note}{copy}.\n"
    rotation.switch(options.clients, now, options.years)
    left = ", ".join(f"{name}.crt" for name in rotation.outdated())
    left = f"{left}. Add their users to --clients, or delete them" if left else "none"
    return (
        f"The new CA signs now. Certificates of the old CA that are left: {left}.\n"
        f"{copy}, then run --rotate-ca=drop.\n"
    )


def _report(folder: Folder, entries: Sequence[Entry], now: datetime) -> str:
    rows = [("CERTIFICATE", "FOR", "VALID UNTIL", "")]
    for entry in entries:
        until = f"{valid_until(entry.pair.certificate):%Y-%m-%d}"
        state = "new" if entry.new else "kept"
        if not entry.new and expires_soon(entry.pair.certificate, now):
            # No certificate outlives its CA.
            flag = "--rotate-ca" if expires_soon(entries[0].pair.certificate, now) else "--force"
            state = f"kept; ends soon, renew it with {flag}"
        rows.append((str(folder.files(entry.name)[0]), entry.owner, until, state))
    return f"""{table(rows)}

The key of each is next to it, as .key. All members need {AUTHORITY}.crt, {SERVER}.* and {PEER}.*.
Keep {AUTHORITY}.key to yourself: whoever has it can make certificates.
"""


def _members(hosts: Sequence[str]) -> list[str]:
    """Return the hosts that run a member, preferring those that are not loopback addresses."""
    named = [host for host in hosts if not host.startswith("*")]
    return [host for host in named if not _is_loopback(host)] or named[:1]


def _is_loopback(host: str) -> bool:
    return host in ("localhost", "::1") or host.startswith("127.")


def _url(host: str, port: int) -> str:
    return f"https://[{host}]:{port}" if ":" in host else f"https://{host}:{port}"


def _server_flags(folder: Folder, host: str, members: Sequence[str]) -> list[str]:
    wildcard = "::" if ":" in host else "0.0.0.0"  # behind NAT, a host cannot bind its address
    listen = host if _is_loopback(host) else wildcard
    return [
        f"--name={host}",
        "--data-dir=data",
        f"--listen-client-urls={_url(listen, CLIENT_PORT)}",
        f"--advertise-client-urls={_url(host, CLIENT_PORT)}",
        f"--listen-peer-urls={_url(listen, PEER_PORT)}",
        f"--initial-advertise-peer-urls={_url(host, PEER_PORT)}",
        f"--initial-cluster={','.join(f'{each}={_url(each, PEER_PORT)}' for each in members)}",
        *folder.server_flags(),
    ]


def _commands(
    folder: Folder, members: Sequence[str], hosts: Sequence[str], users: Sequence[str]
) -> str:
    """Return the commands that start and reach the members, or just flags if there are none."""
    parts = [
        (f"On {host}:", _shell_command(_server_flags(folder, host, members), "kvstore server"))
        for host in members
    ]
    if not members:
        heading = "Each member needs these flags. With --hosts, this shows their whole commands:"
        parts.append((heading, _shell_command(folder.server_flags())))
    if users:
        endpoints = ",".join(_url(host, CLIENT_PORT) for host in members or hosts[:1])
        flags = [f"--endpoints={endpoints}", *folder.client_flags(users[0])]
        parts.append(
            (f"Then connect as {users[0]}:", _shell_command(flags, "kvstore endpoint health"))
        )
    return "".join(f"\n{heading}\n\n    {command}\n" for heading, command in parts)


def _shell_command(flags: Sequence[str], command: str = "") -> str:
    return " \\\n    ".join([*filter(None, [command]), *map(shlex.quote, flags)])


def parser() -> Parser:
    parser = Parser(
        prog="kvstore certs",
        description="Create a certificate authority (CA), and certificates signed by it"
        " for a cluster's members and clients. Existing files are kept.",
        epilog="Members use new files from the next connection on, without a restart.",
    )
    parser.add_argument(
        "--dir", type=Path, default=Path("certs"), help="output directory (default: %(default)s)"
    )
    parser.add_argument(
        "--hosts",
        type=_hosts,
        help="comma-separated host names or IP addresses at which the members reach each other"
        f" (default: those in the existing certificate, or else {','.join(DEFAULT_HOSTS)})",
    )
    parser.add_argument(
        "--aliases",
        type=_hosts,
        default=[],
        help="extra names and addresses to certify, such as those of a load balancer or of"
        " future members",
    )
    parser.add_argument(
        "--clients",
        type=_users,
        default=DEFAULT_CLIENTS,
        help="comma-separated users who each get a client certificate (default: %(default)s)",
    )
    parser.add_argument(
        "--years",
        type=_years,
        default=1,
        help=f"years until the certificates expire, 1 to {MAX_YEARS} (default: %(default)s)",
    )
    parser.add_argument(
        "--force", action="store_true", help="replace existing certificates, but keep the CA"
    )
    parser.add_argument(
        "--rotate-ca",
        choices=STEPS,
        help="do one step of replacing the CA: add a new CA, switch the certificates of the members"
        " and of --clients to it, or drop the old CA",
    )
    return parser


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
