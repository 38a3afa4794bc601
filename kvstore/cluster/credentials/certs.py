"""The directory of a cluster's certificates, which ``kvstore certs`` and ``kvstore local`` make.

One CA signs all certificates: ``server`` for the client port, ``peer`` for the connections between
members, and one certificate for each user. All members share the first two, which therefore list
all hosts. A user's certificate would also pass at the peer port, because the authority is the same:
``--peer-cert-allowed-cn`` among the members' flags prevents that.

Existing files are kept, so the same command can add a user later. An existing certificate that is
no longer usable is an error, and ``--force`` reissues it. Only `rotation` replaces the CA, and
files that it did not sign are moved aside instead of being overwritten.
"""

import sys
import tempfile
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from typing import Final

from kvstore.client import Tls
from kvstore.tls.certificates import (
    CLIENT_USAGE,
    PEER_USAGE,
    Authority,
    Pair,
    hosts_of,
    is_signed_by,
    make_private_directory,
    valid_until,
)

DEFAULT_HOSTS: Final = ("localhost", "127.0.0.1")
MAX_YEARS: Final = 10
"""The lifetime of the CA's own certificate."""

AUTHORITY: Final = "ca"
SERVER: Final = "server"
PEER: Final = "peer"
"""Base names of the files. `SERVER` and `PEER` are also the certificates' common names."""

_KEY_RULES: Final = (
    b"/ca.key", b"/ca-next.key", b"/server.key", b"/peer.key", b"/client-*.key", b"/*.old-*/*.key",
)  # fmt: skip
"""The private keys in a folder, as git's patterns."""


class CertsError(Exception):
    """The certificates cannot be made or kept; the text names the option or file at fault."""


@dataclass(frozen=True, slots=True)
class Folder:
    """The directory of a cluster's certificates: their paths, and the flags that name them."""

    path: Path

    def files(self, name: str) -> tuple[Path, Path]:
        return self.path / f"{name}.crt", self.path / f"{name}.key"

    def server_flags(self) -> list[str]:
        """Return the flags of ``kvstore server``, which are also etcd's."""
        authority, _ = self.files(AUTHORITY)
        flags = []
        for prefix, name in (("--", SERVER), ("--peer-", PEER)):
            certificate, key = self.files(name)
            flags += [
                f"{prefix}cert-file={certificate}",
                f"{prefix}key-file={key}",
                f"{prefix}trusted-ca-file={authority}",
                f"{prefix}client-cert-auth",
            ]
        return [*flags, f"--peer-cert-allowed-cn={PEER}"]

    def hosts(self) -> tuple[str, ...]:
        """Return the hosts in the members' certificate, or () if it cannot be read."""
        try:
            return hosts_of(self.files(SERVER)[0].read_bytes())
        except OSError, ValueError:
            return ()

    def of_user(self, user: str) -> Tls:
        """Return the files with which a user connects."""
        certificate, key = self.files(f"client-{user}")
        return Tls(str(self.files(AUTHORITY)[0]), str(certificate), str(key))

    def client_flags(self, user: str) -> list[str]:
        """Return the flags of etcdctl, and of ``kvstore get`` and the like."""
        files = self.of_user(user)
        return [f"--cacert={files.cacert}", f"--cert={files.cert}", f"--key={files.key}"]

    def client_variables(self, user: str) -> list[str]:
        """Return `client_flags` as environment variables, without the prefix ``ETCDCTL_``."""
        files = self.of_user(user)
        return [f"CACERT={files.cacert}", f"CERT={files.cert}", f"KEY={files.key}"]


@dataclass(frozen=True, slots=True)
class Entry:
    name: str
    """The base name of its two files."""
    owner: str
    """The hosts or the user that the certificate identifies."""
    pair: Pair
    new: bool


def make_certificates(
    folder: Folder,
    hosts: Sequence[str],
    users: Sequence[str],
    now: datetime,
    *,
    years: int = 1,
    force: bool = False,
) -> list[Entry]:
    """Create the missing certificates, and return all requested entries, the CA first.

    Nothing is written if any certificate cannot be created or reused.

    Args:
        force: reissue all certificates except the CA's.

    Raises:
        CertsError: an existing certificate is unusable, or a file cannot be read or written.
    """
    try:
        authority, is_new = _authority(folder, now)
        trusted = b"" if is_new else folder.files(AUTHORITY)[0].read_bytes()
        entries = [Entry(AUTHORITY, "signs the others", authority.pair, is_new)]
        wanted = [(name, name, tuple(hosts)) for name in (SERVER, PEER)]
        wanted += [(f"client-{user}", user, ()) for user in users]
        for name, common_name, names in wanted:
            pair = None if force else _existing(folder, name)
            if pair is not None:
                _check_kept(folder, name, pair, trusted, names, now)
            final_pair = pair or authority.issue(
                common_name, names, PEER_USAGE if names else CLIENT_USAGE, now, years
            )
            owner = ", ".join(hosts_of(final_pair.certificate)) or f"user {common_name}"
            entries.append(Entry(name, owner, final_pair, pair is None))
        make_private_directory(folder.path)
        hide_keys_from_git(folder)
        for entry in entries:
            if entry.new:
                _move_foreign_aside(folder, entry.name, authority)
                entry.pair.write(*folder.files(entry.name))
    except OSError as error:
        raise CertsError(str(error)) from error
    return entries


def hide_keys_from_git(folder: Folder) -> None:
    """Add the missing rules to the folder's ``.gitignore``. It may hold the user's files too."""
    path = folder.path / ".gitignore"
    old = path.read_bytes() if path.exists() else b""
    if missing := [rule for rule in _KEY_RULES if rule not in old.splitlines()]:
        with path.open("ab") as file:
            file.write(b"\n".join([b"\n# Private keys of kvstore certs.", *missing, b""]))


def _move_foreign_aside(folder: Folder, name: str, authority: Authority) -> None:
    """Move a certificate and its key to a new subdirectory, unless the authority issued them."""
    files = folder.files(name)
    with suppress(FileNotFoundError, ValueError):
        if authority.has_signed(files[0].read_bytes()):
            return
    if found := [path for path in files if path.exists()]:
        backup_dir = Path(tempfile.mkdtemp(prefix=f"{name}.old-", dir=folder.path))
        for path in found:
            path.rename(backup_dir / path.name)
            sys.stderr.write(
                f"kvstore certs: {path} is not from this CA; moved it to {backup_dir}\n"
            )


def _authority(folder: Folder, now: datetime) -> tuple[Authority, bool]:
    """Return the authority of a folder, and whether it is new."""
    pair = _existing(folder, AUTHORITY)
    if pair is None:
        return Authority.create("kvstore CA", now), True
    certificate, _ = folder.files(AUTHORITY)
    try:
        authority = Authority(pair)
        if valid_until(authority.pair.certificate) <= now:
            raise ValueError("it has expired; replace it, beginning with --rotate-ca=add")
        return authority, False
    except ValueError as error:
        raise CertsError(f"{certificate}: {error}") from error


def _existing(folder: Folder, name: str) -> Pair | None:
    certificate, key = folder.files(name)
    exists = [path.exists() for path in (certificate, key)]
    if not any(exists):
        return None
    if not all(exists):
        found, missing = (certificate, key) if exists[0] else (key, certificate)
        raise CertsError(f"{found} exists, but not {missing}: put that one back, or remove both")
    return Pair(certificate.read_bytes(), key.read_bytes())


def _check_kept(
    folder: Folder,
    name: str,
    pair: Pair,
    trusted: bytes,
    hosts: Sequence[str],
    now: datetime,
) -> None:
    """Raise `CertsError` if an existing certificate would not work."""
    try:
        missing = [host for host in hosts if host not in hosts_of(pair.certificate)]
        if not is_signed_by(pair.certificate, trusted):
            problem = f"is not signed by {folder.files(AUTHORITY)[0]}"
        elif valid_until(pair.certificate) <= now:
            problem = "has expired"
        elif missing:
            problem = f"is not for {', '.join(missing)}"
        else:
            return
    except ValueError as error:
        problem = f"cannot be read: {error}"
    raise CertsError(f"{folder.files(name)[0]} exists and {problem}; --force makes a new one")
