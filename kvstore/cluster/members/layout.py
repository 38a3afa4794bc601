"""The addresses, files and command lines of a test cluster's members."""

from collections.abc import Sequence
from pathlib import Path
from typing import Final

from kvstore.cluster.credentials.security import Certificates
from kvstore.cluster.processes.launch import Member, Place, free_ports
from kvstore.cluster.proxies.links.listener import Probe
from kvstore.cluster.proxies.links.namespaces import Namespaces
from kvstore.cluster.proxies.links.proxy import CLIENTS, Links
from kvstore.cluster.proxies.rpcs.own_user import OwnUser
from kvstore.cluster.proxies.rpcs.proxy import CallProxy

_PEER_TLS: Final = ("--peer-cert-file", "--peer-auto-tls")
"""Flags that enable TLS on a member's peer port."""


class _SecureMember(Member):
    """A member that the others dial over TLS."""

    @property
    def peer_url(self) -> str:
        return f"https://{self.place.host}:{self.place.advertised_port}"


class Layout:
    """Creates members in a directory and a network. `Cluster` documents the arguments.

    Attributes:
        scheme: the scheme of the members' client URLs.
        links: the network, if there is one. The caller closes it.
        calls: the proxy for faults on calls, if there is one. The caller closes it.
    """

    def __init__(
        self,
        directory: Path,
        links: bool,
        client_links: bool,
        network: str,
        tls: bool | str,
        call_faults: bool = False,
        peer_tls: bool = False,
        own_user: OwnUser | None = None,
        client_ports: Sequence[int] = (),
    ) -> None:
        if call_faults and network == "namespaces":
            raise ValueError("call_faults: faults on calls need network='proxies'")
        if tls not in (False, True, "mutual"):
            raise ValueError(f"tls: expected False, True or 'mutual', not {tls!r}")
        if peer_tls and not tls:
            raise ValueError("peer_tls: it needs tls, whose certificates it uses")
        directory.mkdir(parents=True, exist_ok=True)
        self._require_unused(directory)
        self._directory = directory
        self._between_members = links
        self._to_clients = client_links
        self._peer_tls = peer_tls
        self._client_ports = client_ports
        self._tls_flags: dict[str, list[str]] = {}
        self.scheme = "https" if tls else "http"
        self._advertised_scheme = own_user.scheme if own_user else self.scheme
        self.certificates = self._certificates(mutual=tls == "mutual") if tls else None
        self.links: Links | Namespaces | None = None
        if network == "namespaces":
            self.links = Namespaces()
        elif links or client_links:
            self.links = Links()
        self.calls = CallProxy(self.certificates, own_user) if call_faults else None

    def member(self, number: int, flags: Sequence[str]) -> Member:
        """Return a new member that will run with `flags`."""
        name = self._name(number)
        place = self._place(number)
        if self.certificates is not None:
            self._tls_flags[name] = self.certificates.issue_to_member(name, place.host)
        has_own_peer_tls = any(flag.startswith(_PEER_TLS) for flag in flags)
        if self.certificates is not None and self._peer_tls and not has_own_peer_tls:
            self._tls_flags[name] += self.certificates.peer_flags(name)
        kind = _SecureMember if self._peer_tls or has_own_peer_tls else Member
        return kind(name, place, self._directory / f"{name}.etcd", self._directory / f"{name}.log")

    def flags(self, member: Member, cluster: Sequence[Member]) -> list[str]:
        """Return the flags that make a process this member of the cluster."""
        host = member.place.host
        peer_port = member.place.peer_port
        initial = member.joins or ",".join(f"{m.name}={m.peer_url}" for m in cluster)
        return [
            f"--name={member.name}",
            f"--data-dir={member.data_dir}",
            f"--listen-client-urls={self.scheme}://{member.own_endpoint}",
            f"--advertise-client-urls={self._advertised_scheme}://{member.endpoint}",
            f"--listen-peer-urls={member.peer_url.partition(':')[0]}://{host}:{peer_port}",
            f"--initial-advertise-peer-urls={member.peer_url}",
            f"--initial-cluster={initial}",
            f"--initial-cluster-state={'existing' if member.joins else 'new'}",
            *self._tls_flags.get(member.name, ()),
        ]

    def _require_unused(self, directory: Path) -> None:
        if used := next(directory.glob("m*.etcd"), None):
            raise ValueError(
                f"directory: {directory} holds the data of an earlier cluster ({used.name}), whose"
                " members had other addresses; use an empty one"
            )

    def _name(self, number: int) -> str:
        return f"m{number}"

    def _certificates(self, *, mutual: bool) -> Certificates:
        return Certificates(self._directory / "tls", mutual=mutual)

    def _public_ports(self, number: int) -> tuple[int, int]:
        """Return the client and peer port that others dial, with or without proxies; 0 for any."""
        return (self._client_ports[number] if number < len(self._client_ports) else 0), 0

    def _private_ports(self, count: int) -> list[int]:
        """Return free ports that are not among the public ones."""
        ports = free_ports(count + len(self._client_ports))
        return [port for port in ports if port not in self._client_ports][:count]

    def _place(self, number: int) -> Place:
        if isinstance(self.links, Namespaces):
            return self.links.place(number)
        client, peer = self._private_ports(2)
        dialed, advertised = self._public_ports(number)
        if self.links is not None and self._between_members:
            advertised = self.links.listen(("127.0.0.1", advertised), ("127.0.0.1", peer), number)
        else:
            advertised = peer = advertised or peer
        links = self.links if self._to_clients else None
        if links is None and self.calls is None:
            client = dialed or client
        # Calls pass through the proxy for calls, then through the link, then reach the member.
        port = client
        probe = Probe(("127.0.0.1", client))
        if links is not None:
            address = ("127.0.0.1", dialed if self.calls is None else 0)
            port = links.listen(address, ("127.0.0.1", port), number, dialer=CLIENTS)
        if self.calls is not None:

            def accepts() -> bool:
                return probe() or (links is not None and links.isolated(number, CLIENTS))

            port = self.calls.listen(dialed, self._name(number), ("127.0.0.1", port), accepts)
        return Place("127.0.0.1", client, peer, advertised, port)
