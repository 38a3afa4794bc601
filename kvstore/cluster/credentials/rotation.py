"""Replaces the CA of a `Folder` in three steps, after each of which the files go to the hosts.

``add`` puts a new CA into ``ca.crt``, ``switch`` reissues the certificates with it, and ``drop``
takes the old CA out. The files of each step work with those of the step before.

The folder shows how far a rotation is: ``ca-next.key`` exists after the first step, and
``ca-previous.crt`` after the second. Every write is atomic, and their order lets a killed step run
again. `Authority` finds its certificate by its key, so a single rename changes the CA that signs.
"""

import secrets
import tempfile
from collections.abc import Sequence
from datetime import datetime
from pathlib import Path
from typing import Final

from kvstore.cluster.credentials.certs import (
    AUTHORITY,
    PEER,
    SERVER,
    CertsError,
    Folder,
    hide_keys_from_git,
)
from kvstore.system.files import atomic_write, sync_directory
from kvstore.tls import der
from kvstore.tls.certificates import (
    CLIENT_USAGE,
    PEER_USAGE,
    Authority,
    Pair,
    hosts_of,
    is_signed_by,
)
from kvstore.tls.pem import split_blocks

STEPS: Final = ("add", "switch", "drop")


class Rotation:
    """The steps for one folder. Each raises `CertsError` if it is not due, and OSError."""

    def __init__(self, folder: Folder) -> None:
        self._folder = folder
        self._trusted, self._key = folder.files(AUTHORITY)
        self._next_key = folder.path / "ca-next.key"
        self._previous = folder.path / "ca-previous.crt"
        self.authority = self._authority(self._key)

    def due(self, users: Sequence[str] = ()) -> str:
        """Return the step that comes next for the members and `users`."""
        if self._next_key.exists():
            try:
                self._authority(self._next_key)
            except CertsError:  # `add` was killed before it wrote ca.crt
                return "add"
            return "switch"
        if not self._previous.exists():
            return "add"
        return "switch" if self._to_reissue(users) else "drop"

    def certificates(self) -> list[Path]:
        patterns = (f"{SERVER}.crt", f"{PEER}.crt", "client-*.crt")
        return [path for pattern in patterns for path in sorted(self._folder.path.glob(pattern))]

    def outdated(self) -> list[str]:
        """Return the base names of the certificates that the previous CA has signed."""
        previous = self._previous.read_bytes()
        paths = self.certificates()
        return [path.stem for path in paths if is_signed_by(path.read_bytes(), previous)]

    def others(self) -> list[str]:
        """After `drop`, return the names of the trusted CAs that do not sign here."""
        [own] = der.read_pem(self.authority.pair.certificate)
        trusted = der.read_pem(self._trusted.read_bytes())
        return [each.common_name for each in trusted if each.public_key != own.public_key]

    def add(self, now: datetime) -> None:
        if self._previous.exists():
            raise self._out_of_order()
        if self.due() != "add":
            return
        hide_keys_from_git(self._folder)
        if self._next_key.exists():
            self._back_up(self._next_key)
        # The name must be new, because grpcio tries only one CA of each name.
        new = Authority.create(f"kvstore CA {secrets.token_hex(4)}", now).pair
        _write(self._next_key, new.key)
        _write(self._trusted, self._trusted.read_bytes().rstrip() + b"\n" + new.certificate)

    def switch(self, users: Sequence[str], now: datetime, years: int) -> None:
        """Reissue the outdated certificates of the members, and those of `users`."""
        if self.due() == "add":
            raise self._out_of_order()
        if self._next_key.exists():
            paths = [self._trusted, *self.certificates()]
            self._back_up(*paths, *(path.with_suffix(".key") for path in paths))
            _write(self._previous, self.authority.pair.certificate)
            self._next_key.replace(self._key)
            sync_directory(self._folder.path)
            self.authority = self._authority(self._key)
        for name in self._to_reissue(users):
            certificate, key = self._folder.files(name)
            old = certificate.read_bytes()
            owner = der.read_pem(old)[0].common_name
            usages = PEER_USAGE if name in (SERVER, PEER) else CLIENT_USAGE
            self.authority.issue(owner, hosts_of(old), usages, now, years).write(certificate, key)

    def drop(self) -> None:
        if self.due() != "drop":
            raise self._out_of_order()
        if outdated := self.outdated():
            users = ",".join(name.removeprefix("client-") for name in outdated)
            raise CertsError(
                f"dropping the old CA would lock out {users}: reissue with --rotate-ca=switch"
                f" --clients={users}, or delete the files of each user who needs no access"
            )
        [old] = der.read_pem(self._previous.read_bytes())
        kept = [
            block
            for block in split_blocks(self._trusted.read_bytes())
            if all(each.public_key != old.public_key for each in der.read_pem(block))
        ]
        _write(self._trusted, b"".join(kept))
        self._previous.unlink()
        sync_directory(self._folder.path)

    def _to_reissue(self, users: Sequence[str]) -> set[str]:
        # Reissuing unlisted users could give a revoked user a valid certificate again.
        return {SERVER, PEER, *(f"client-{user}" for user in users)}.intersection(self.outdated())

    def _authority(self, key: Path) -> Authority:
        try:
            return Authority(Pair(self._trusted.read_bytes(), key.read_bytes()))
        except (TypeError, ValueError) as error:  # TypeError: the key is encrypted
            raise CertsError(f"{self._trusted}, {key}: {error}") from error

    def _out_of_order(self) -> CertsError:
        due = self.due()
        state = "no replacement is under way; one begins with" if due == "add" else "next is"
        return CertsError(f"nothing was changed: {state} --rotate-ca={due}")

    def _back_up(self, *paths: Path) -> None:
        """Copy files that are about to be replaced to a new subdirectory."""
        backup = Path(tempfile.mkdtemp(prefix=f"{AUTHORITY}.old-", dir=self._folder.path))
        sync_directory(self._folder.path)
        for path in filter(Path.exists, paths):
            _write(backup / path.name, path.read_bytes())


def _write(path: Path, content: bytes) -> None:
    with atomic_write(path, 0o600 if path.suffix == ".key" else 0o644, durable=True) as file:
        file.write(content)
