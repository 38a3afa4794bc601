"""The certificates and users of a test cluster."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from kvstore.api.errors import ROLE_ALREADY_EXIST, USER_ALREADY_EXIST
from kvstore.client import Tls, prefix_end
from kvstore.cluster.credentials.rpc_errors import ignoring
from kvstore.pb import auth_pb2, rpc_pb2
from kvstore.system.clock import utc_now
from kvstore.tls.certificates import CLIENT_USAGE, PEER_USAGE, Authority

ROOT: Final = "root"
"""The administrator's user name, role name and default password."""

Prefixes = str | bytes | Sequence[str | bytes]


@dataclass(frozen=True, slots=True)
class User:
    """A user with restricted permissions. The user gets them through a role named after it.

    Attributes:
        read, write: the key prefixes that the user may read and write, respectively. "" stands for
            all keys.
    """

    password: str
    read: Prefixes = ()
    write: Prefixes = ()


def parse_users(users: Mapping[str, str | User]) -> dict[str, User]:
    """Validate `Cluster`'s ``users`` option, and return it with root added. Raises ValueError."""
    if not isinstance(users, Mapping):
        raise ValueError(f"users: expected a dict of names and passwords, not {users!r}")
    parsed = {ROOT: User(ROOT)} if users else {}
    for name, given in users.items():
        user = given if isinstance(given, User) else User(given, read="", write="")
        if not isinstance(name, str) or not name:
            raise ValueError(f"users: {name!r} is not a user name")
        if not isinstance(user.password, str) or not user.password:
            raise ValueError(f"users: the password of {name!r} must be a non-empty str")
        if name == ROOT and isinstance(given, User) and _permissions(given):
            raise ValueError("users: root cannot be restricted; give only its password")
        parsed[name] = user
    return parsed


def enable_auth(call: Callable[[str, Any], Any], users: Mapping[str, User]) -> None:
    """Add users and their roles, then enable authentication. Safe to repeat after an error."""
    for name, user in users.items():
        with ignoring(USER_ALREADY_EXIST):
            call("Auth/UserAdd", rpc_pb2.AuthUserAddRequest(name=name, password=user.password))
        with ignoring(ROLE_ALREADY_EXIST):
            call("Auth/RoleAdd", rpc_pb2.AuthRoleAddRequest(name=name))
        call("Auth/UserGrantRole", rpc_pb2.AuthUserGrantRoleRequest(user=name, role=name))
        for permission in _permissions(user) if name != ROOT else ():
            grant = rpc_pb2.AuthRoleGrantPermissionRequest(name=name, perm=permission)
            call("Auth/RoleGrantPermission", grant)
    call("Auth/AuthEnable", rpc_pb2.AuthEnableRequest())


def _permissions(user: User) -> list[auth_pb2.Permission]:
    read = _encoded(user.read)
    write = _encoded(user.write)
    kinds = {"READ": read - write, "WRITE": write - read, "READWRITE": read & write}
    return [
        auth_pb2.Permission(permType=kind, key=prefix or b"\0", range_end=prefix_end(prefix))
        for kind, prefixes in kinds.items()
        for prefix in sorted(prefixes)
    ]


def _encoded(prefixes: Prefixes) -> set[bytes]:
    listed = [prefixes] if isinstance(prefixes, str | bytes) else prefixes
    return {prefix.encode() if isinstance(prefix, str) else prefix for prefix in listed}


class Certificates:
    """A new certificate authority in a directory, for the members' ports.

    Attributes:
        client: the files that a client needs.
        authority: the CA that signs all certificates.
    """

    def __init__(self, directory: Path, *, mutual: bool) -> None:
        directory.mkdir(mode=0o700, exist_ok=True)
        self._directory = directory
        self.authority = Authority.create("kvstore test authority", utc_now())
        cacert = directory / "ca.crt"
        cacert.write_bytes(self.authority.pair.certificate)
        identity = self._issue("kvstore-test-client", ()) if mutual else ()
        self.client = Tls(str(cacert), *identity)

    def issue_to_member(self, name: str, host: str) -> list[str]:
        """Write a member's certificate and return the server flags that name it."""
        cert, key = self._issue(name, (host, "localhost"))
        flags = [f"--cert-file={cert}", f"--key-file={key}"]
        if self.client.cert:
            flags += ["--client-cert-auth", f"--trusted-ca-file={self.client.cacert}"]
        return flags

    def peer_flags(self, name: str) -> list[str]:
        """Return the flags with which a member shows its certificate to peers, and demands one."""
        cert, key = self.member_files(name)
        flags = [f"--peer-cert-file={cert}", f"--peer-key-file={key}"]
        return [*flags, "--peer-client-cert-auth", f"--peer-trusted-ca-file={self.client.cacert}"]

    def member_files(self, name: str) -> tuple[str, str]:
        """Return the certificate and key that a member shows to clients."""
        return str(self._directory / f"{name}.crt"), str(self._directory / f"{name}.key")

    def _issue(self, name: str, hosts: Sequence[str]) -> tuple[str, str]:
        cert, key = map(Path, self.member_files(name))
        usages = PEER_USAGE if hosts else CLIENT_USAGE
        self.authority.issue(name, hosts, usages, utc_now(), years=1).write(cert, key)
        return str(cert), str(key)
