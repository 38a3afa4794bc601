"""The part of ``kvstore status`` that reports certificates before they expire, with a remedy.

Until it has expired, a certificate gets only a warning, which leaves the exit code alone. Scripts
wait for a healthy cluster, and some clusters run on certificates that never last 30 days.
"""

import os
from collections import defaultdict
from collections.abc import Iterator
from contextlib import suppress
from datetime import datetime, timedelta
from pathlib import Path
from typing import Final, NamedTuple

from kvstore.client import Tls
from kvstore.dashboard.monitor.commands import shell_word
from kvstore.dashboard.monitor.remedies import CHECK_AGAIN
from kvstore.dashboard.monitor.state import ClusterState, Problem
from kvstore.dashboard.monitor.words import listing
from kvstore.tls import der
from kvstore.tls.settings import EXPIRES_SOON

_AUTHORITIES: Final = ("trusted-ca-file", "peer-trusted-ca-file", "cacert")
_SELF_SIGNED: Final = ("auto-tls", "peer-auto-tls")
_COPY: Final = "copy the files to the members and clients"


class _Expiry(NamedTuple):
    owner: str
    flag: str
    end: datetime


def expiry_reports(
    state: ClusterState, tls: Tls, now: datetime
) -> tuple[list[Problem], list[Problem]]:
    """Return the problems and the warnings about the members' certificates and those in `tls`."""
    remedies = defaultdict[tuple[str, str], list[_Expiry]](list)
    for expiry in _expiries(state, tls, now):
        if expiry.end - now < EXPIRES_SOON:
            remedies[_remedy(expiry.flag, tls, now)].append(expiry)
    problems: list[Problem] = []
    warnings: list[Problem] = []
    for (advice, command), expiries in remedies.items():
        text = f"{_describe(expiries, now)} {advice}"
        # An expired CA may be unused, and peers do not verify self-signed certificates.
        if any(e.end <= now and e.flag not in _AUTHORITIES + _SELF_SIGNED for e in expiries):
            problems.append(Problem("expired", text, command))
        else:
            warnings.append(Problem("expiring", text, command))
    return problems, warnings


def unchecked(state: ClusterState) -> str:
    """Return a sentence that names the members that use TLS but report no expiry, or ""."""
    names = [
        member.name
        for member in state.members
        if member.answers and not member.certificates
        if any(url.startswith(("https:", "unixs:")) for url in (member.endpoint, *member.peer_urls))
    ]
    return f"No metrics say when the certificates of {listing(names)} expire." if names else ""


def _expiries(state: ClusterState, tls: Tls, now: datetime) -> Iterator[_Expiry]:
    for member in state.members:
        for flag, left_s in member.certificates.items():
            if left_s < EXPIRES_SOON.total_seconds():  # a date far ahead could overflow
                yield _Expiry(member.name, flag, now + timedelta(seconds=left_s))
    for flag, path in (("cert", tls.cert), ("cacert", tls.cacert)):
        if os.path.isfile(path):  # a pipe cannot be read again
            with suppress(OSError, ValueError):
                yield _Expiry("this command", flag, der.first_expiry(Path(path).read_bytes()))


def _describe(expiries: list[_Expiry], now: datetime) -> str:
    owners = defaultdict[tuple[str, str], list[str]](list)
    for owner, flag, end in expiries:
        owners[flag, f"{'expired' if end <= now else 'expires'} on {end:%Y-%m-%d}"].append(owner)
    parts = (f"--{flag} of {listing(names)} {when}" for (flag, when), names in owners.items())
    return f"A certificate in {'; one in '.join(parts)}."


def _remedy(flag: str, tls: Tls, now: datetime) -> tuple[str, str]:
    """Return the advice and the command for the file of a flag."""
    # `cryptography` is slow to import.
    from kvstore.cluster.credentials.certs import PEER, CertsError, Folder
    from kvstore.cluster.credentials.rotation import Rotation
    from kvstore.tls.certificates import expires_soon, is_signed_by

    if flag in _SELF_SIGNED:
        return "Delete fixtures/ in the member's data directory, and restart it.", CHECK_AGAIN
    folder = Folder(Path(tls.cacert).absolute().parent)
    # Anywhere but in its own directory, kvstore certs would make a CA that nobody trusts, or
    # overwrite the certificates of another program.
    with suppress(CertsError, OSError, ValueError):
        rotation = Rotation(folder)
        peer = folder.files(PEER)[0].read_bytes()
        trusted = Path(tls.cacert).read_bytes()
        if is_signed_by(peer, trusted) and der.read_pem(peer)[0].common_name == PEER:
            certs = f"kvstore certs --dir {shell_word(str(folder.path))}"
            cert = Path(tls.cert).absolute()
            users = [p.stem.removeprefix("client-") for p in rotation.certificates() if p == cert]
            clients = shell_word(f"--clients={','.join(users)}")
            step = rotation.due(users)
            if step != "add" or expires_soon(rotation.authority.pair.certificate, now):
                advice = f"Replace the CA. Before and after each step, {_COPY}."
                return advice, f"{certs} --rotate-ca={step} {clients}"
            if flag not in _AUTHORITIES and (users or flag != "cert"):
                return f"Renew as follows, and {_COPY}.", f"{certs} --force {clients}"
    if flag in _AUTHORITIES:
        advice = "Take that CA out of the file if nothing needs it, or else replace it."
        options = "--rotate-ca=add"
    else:
        advice = "Get a new one from its CA."
        options = "--force --clients=USERS"
    ours = f"If kvstore certs made it, run `kvstore certs {options}` with the --dir of ca.key."
    return f"{advice} {ours}", CHECK_AGAIN
