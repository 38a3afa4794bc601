"""A kernel network for one cluster: each member has its own network namespace and address.

    clients 10.0.0.254 = the bridge ── m0 ═ veth pair ═ eth0 10.0.0.1 (member 0)
                                    ── m1 ═ veth pair ═ eth0 10.0.0.2 (member 1) ...

The bridge is in this process's network namespace, which must be its own (`unshare.enter`), so the
machine's network is never touched. Faults are nftables rules on the bridge. They affect packets, of
existing connections as well as new ones, and the loss happens below TCP. After the link is healed,
TCP gets through at its next retransmission, which may take as long as the cut lasted. Each directed
link has a counter of the bytes dropped. ARP passes over a cut link, so the link behaves as if there
were a router in between: packets vanish, and neither end is notified.

The trade-off: this needs root, ``ip`` and ``nft``. It cannot delay packets, because that needs
netem, which many kernels lack.
"""

import contextlib
import json
import os
import shutil
import socket
import subprocess
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Final, NamedTuple

from kvstore.cluster.processes.launch import NotInTime, Place, wait_until
from kvstore.cluster.proxies.links.network import Ability
from kvstore.cluster.proxies.links.proxy import CLIENTS, Link
from kvstore.cluster.proxies.links.unshare import new_network
from kvstore.system import needs_linux, procfs

CLIENT_PORT: Final = 2379
PEER_PORT: Final = 2380
BURST_BYTES: Final = 128 * 1024
"""Burst that a link with limited bandwidth accepts: two of a veth pair's largest packets."""
RESET_S: Final = 2.0
"""Seconds to wait for a connection's next packet, which triggers the reset."""
CLIENT_RETRIES: Final = 6
"""Clients' tcp_retries2: a connection breaks after 25 s of silence (RFC 1122: R2). The default is a
quarter of an hour with pauses of two minutes, which is longer than a run waits after a fault is
healed. Members keep the default."""

_BRIDGE: Final = "clients"
_BRIDGE_HOST: Final = "10.0.0.254"
_TABLE: Final = "bridge faults"
_PROGRAMS: Final = {"ip": "iproute2", "nft": "nftables", "nsenter": "util-linux"}

_CHAINS: Final = f"""
add table {_TABLE}
add chain {_TABLE} forward {{ type filter hook forward priority 0; }}
add chain {_TABLE} input {{ type filter hook input priority 0; }}
add chain {_TABLE} output {{ type filter hook output priority 0; }}
flush table {_TABLE}
"""
"""Chains for traffic between members, from members to the bridge's own address, and from there to
members. They are replaced atomically, together with the rules that follow; counters are kept."""

_FEATURE_PROBES: Final = {
    "network namespaces": ("unshare --net --pid --mount --fork true", ""),
    "bridges (CONFIG_BRIDGE)": ("unshare --net ip link add b0 type bridge", ""),
    "veth pairs (CONFIG_VETH)": ("unshare --net ip link add v0 type veth peer name v1", ""),
    "filters on bridges (CONFIG_NF_TABLES_BRIDGE, NFT_NUMGEN, NFT_LIMIT, NFT_REJECT)": (
        "unshare --net nft -f -",
        f"{_CHAINS}add counter {_TABLE} c\n"
        f"add rule {_TABLE} forward numgen random mod 10000 < 1 counter name c drop\n"
        f"add rule {_TABLE} forward limit rate over 1 bytes/second counter name c drop\n"
        "add table ip t\nadd chain ip t c { type filter hook input priority 0; }\n"
        "add rule ip t c tcp dport 1 reject with tcp reset\n",
    ),
}
"""Required kernel feature → command and input that test it, in a separate namespace."""


class NamespaceError(RuntimeError):
    """Setting up or changing the network failed. The message has the command and its error."""


def missing() -> str:
    """Return what this machine lacks for network namespaces, with advice, or "" if nothing."""
    if why := needs_linux("a network namespace"):
        return why
    if os.geteuid() != 0:
        return "network namespaces need root (sudo)"
    for program, package in _PROGRAMS.items():
        if shutil.which(program) is None:
            return f"there is no {program} (apt install {package})"
    for what, (command, text) in _FEATURE_PROBES.items():
        try:
            _run(*command.split(), text=text)
        except NamespaceError as error:
            return f"this kernel or container does not allow {what}: {error}"
    return ""


class _Connection(NamedTuple):
    """A TCP connection as seen from a member. The other end may be `CLIENTS`."""

    member: int
    port: int
    other: int
    other_port: int

    @property
    def mirrored(self) -> _Connection:
        return _Connection(self.other, self.other_port, self.member, self.port)


class Namespaces:
    """The network of one cluster; a `Network`. All methods may be called from any thread."""

    def __init__(self) -> None:
        """Create the bridge. Raises NamespaceError, also if there is a network already."""
        if why := needs_linux("a network namespace"):
            raise NamespaceError(why)
        if [name for _, name in socket.if_nameindex()] != ["lo"]:
            raise NamespaceError("not in a network namespace of its own; see unshare.enter")
        self._links: dict[tuple[int, int], Link] = {}
        self._half_open: set[_Connection] = set()
        self._networks: dict[int, int] = {}
        self._pids: dict[int, int] = {}
        self._lock = threading.Lock()
        Path("/proc/sys/net/ipv4/tcp_retries2").write_text(str(CLIENT_RETRIES))
        # Set the bridge's MAC address, because otherwise it changes as members are added.
        _ip(f"link add {_BRIDGE} address 02:00:00:00:00:fe type bridge")
        try:
            _ip(f"address add {_BRIDGE_HOST}/24 dev {_BRIDGE}", f"link set {_BRIDGE} up")
            self._apply_rules()
        except BaseException:
            _ip(f"link delete {_BRIDGE}")
            raise

    def place(self, member: int) -> Place:
        """Create a member's namespace and link; return its address and how to start it there."""
        self._networks[member] = new_network()
        inside = self._nsenter_prefix(member)
        try:
            _ip(
                f"link add m{member} type veth peer name eth0 netns {self._path(member)}",
                f"link set m{member} master {_BRIDGE} up",
            )
            _ip(
                "link set lo up",
                f"address add {_host(member)}/24 dev eth0",
                "link set eth0 up",
                inside=inside,
            )
        except BaseException:  # the link disappears with its namespace
            os.close(self._networks.pop(member))
            raise
        return Place(_host(member), CLIENT_PORT, PEER_PORT, PEER_PORT, CLIENT_PORT, inside)

    def set_pid(self, member: int, pid: int) -> None:
        """Set a member's current process, through which its connections are found."""
        self._pids[member] = pid

    def close(self) -> None:
        """Take the bridge down and release the namespaces. Running members keep theirs.

        All steps are tried even if one fails; its error is raised at the end.
        """
        interfaces = {name for _, name in socket.if_nameindex()}
        with contextlib.ExitStack() as steps:
            steps.callback(_nft, f"delete table {_TABLE}")
            steps.callback(_ip, f"link delete {_BRIDGE}")
            for member, descriptor in self._networks.items():
                steps.callback(os.close, descriptor)
                if f"m{member}" in interfaces:  # otherwise `place` has failed
                    steps.callback(_ip, f"link delete m{member}")

    # Faults.

    def change(self, pairs: Iterable[tuple[int, int]], change: Callable[[Link], None]) -> None:
        """Change directed links, all at the same moment.

        Raises NamespaceError, and changes no link, if nft fails or a link is given a delay.
        """
        with self._lock:
            changed = {pair: replace(link) for pair, link in self._links.items()}
            for pair in pairs:
                change(changed.setdefault(pair, Link()))
            if any(link.delay_s or link.jitter_s for link in changed.values()):
                raise NamespaceError(self.lacks(Ability.DELAY))
            before, self._links = self._links, changed
            try:
                self._apply_rules()
            except BaseException:
                self._links = before
                raise

    def heal(self) -> None:
        """Stop all losses on links. Connections that were made half-open stay half-open."""
        self.change(list(self._links), Link.heal)

    def cuts(self) -> set[tuple[int, int]]:
        with self._lock:
            return {pair for pair, link in self._links.items() if link.cut}

    def held(self) -> Mapping[tuple[int, int], int]:
        """Return the bytes of packets that each directed link has dropped so far."""
        listed = json.loads(_run("nft", "--json", "list", "counters"))["nftables"]
        dropped = {c["counter"]["name"]: c["counter"]["bytes"] for c in listed if "counter" in c}
        dropped_by_link = {pair: dropped.get(_counter(pair), 0) for pair in self._pairs()}
        return {pair: count for pair, count in dropped_by_link.items() if count}

    def lacks(self, ability: Ability) -> str:
        return "namespaces cannot delay packets without netem; --network=proxies can"

    def lose(self, member: int) -> int:
        """Make all connections between a member and other members half-open; return how many.

        All their packets are dropped for good, so each end keeps them open until its own timeout.
        New connections work.
        """
        with self._lock:
            chosen = {c for c in self._connections_of(member) if c.other != CLIENTS}
            before, self._half_open = self._half_open, self._half_open | chosen
            try:
                self._apply_rules()
            except BaseException:
                self._half_open = before
                raise
        return len(chosen)

    def reset(self, member: int, dialer: int | None = None) -> int:
        """Break connections of a member with RST, at both ends; return how many broke.

        Only a packet triggers the reset, so a connection that is idle for `RESET_S` survives. Args
        as for `Links.reset`.
        """
        chosen = set(self._connections_of(member))
        if dialer is not None:
            server_ports = (CLIENT_PORT, PEER_PORT)
            chosen = {c for c in chosen if c.other == dialer and c.port in server_ports}
        inside = self._nsenter_prefix(member)
        _nft(_RESET_CHAINS + "".join(map(_reset_rules, chosen)), inside=inside)

        def surviving() -> set[_Connection]:
            return chosen & set(self._connections_of(member))

        with contextlib.suppress(NotInTime):
            wait_until(lambda: not surviving(), RESET_S, "connections break")
        count = len(chosen) - len(surviving())
        _nft("delete table ip resets", inside=inside)
        return count

    # Rules.

    def _apply_rules(self) -> None:
        """Replace all rules with those for the current links, in one transaction."""
        open_now = {c for member in self._pids for c in self._connections_of(member)}
        self._half_open = {c for c in self._half_open if c in open_now or c.mirrored in open_now}
        counters = [f"add counter {_TABLE} {_counter(pair)}" for pair in self._pairs()]
        lost = [c for connection in self._half_open for c in (connection, connection.mirrored)]
        rules = [
            *(f"{chain} ether type != ip accept" for chain in ("forward", "input", "output")),
            *(rule for pair, link in self._links.items() for rule in _drop_rules(pair, link)),
            *(f"forward {_packets_of(c)} {_drop((c.member, c.other))}" for c in lost),
        ]
        added = [f"add rule {_TABLE} {rule}" for rule in rules]
        _nft("\n".join([_CHAINS, *counters, *added]))

    def _pairs(self) -> set[tuple[int, int]]:
        lost = {
            pair for c in self._half_open for pair in ((c.member, c.other), (c.other, c.member))
        }
        return set(self._links) | lost

    def _nsenter_prefix(self, member: int) -> tuple[str, ...]:
        return ("nsenter", f"--net={self._path(member)}")

    def _path(self, member: int) -> str:
        return f"/proc/{os.getpid()}/fd/{self._networks[member]}"

    def _connections_of(self, member: int) -> Iterator[_Connection]:
        """Yield the established connections in a member's namespace, while its process exists."""
        hosts = {_host(number): number for number in (*self._networks, CLIENTS)}
        pid = self._pids.get(member)
        for sock in procfs.established_sockets(pid) if pid else ():
            host, port = sock.remote
            if hosts.get(host, member) != member:
                yield _Connection(member, sock.local[1], hosts[host], port)


_RESET_CHAINS: Final = """
add table ip resets
add chain ip resets input { type filter hook input priority 0; }
add chain ip resets output { type filter hook output priority 0; }
"""


def _reset_rules(c: _Connection) -> str:
    """Return rules for a member's namespace that answer a connection's next packet with RST."""
    packets = ((_packets_of(c), "output"), (_packets_of(c.mirrored), "input"))
    return "".join(
        f"add rule ip resets {chain} tcp flags & rst == 0 {match} reject with tcp reset\n"
        for match, chain in packets
    )


def _packets_of(c: _Connection) -> str:
    """Return the nftables match for the packets that `c.member` sends on a connection."""
    return (
        f"ip saddr {_host(c.member)} ip daddr {_host(c.other)}"
        f" tcp sport {c.port} tcp dport {c.other_port}"
    )


def _drop_rules(pair: tuple[int, int], link: Link) -> Iterator[str]:
    from_, to = pair
    if from_ == CLIENTS:
        where = f"output oifname m{to}"
    elif to == CLIENTS:
        where = f"input iifname m{from_}"
    else:
        where = f"forward iifname m{from_} oifname m{to}"
    drop = _drop(pair)
    if link.cut:
        yield f"{where} {drop}"
    if link.loss:
        yield f"{where} numgen random mod 10000 < {round(link.loss * 10000)} {drop}"
    if link.bytes_per_s:
        limit = f"rate over {link.bytes_per_s:.0f} bytes/second burst {BURST_BYTES} bytes"
        yield f"{where} limit {limit} {drop}"


def _drop(pair: tuple[int, int]) -> str:
    return f"counter name {_counter(pair)} drop"


def _counter(pair: tuple[int, int]) -> str:
    return "_".join(_BRIDGE if end == CLIENTS else f"m{end}" for end in pair)


def _host(member: int) -> str:
    return _BRIDGE_HOST if member == CLIENTS else f"10.0.0.{member + 1}"


def _ip(*commands: str, inside: tuple[str, ...] = ()) -> None:
    _run(*inside, "ip", "-batch", "-", text="\n".join(commands))


def _nft(text: str, inside: tuple[str, ...] = ()) -> None:
    _run(*inside, "nft", "-f", "-", text=text)


def _run(*command: str, text: str = "") -> str:
    result = subprocess.run(command, input=text, capture_output=True, text=True, check=False)
    if result.returncode:
        message = result.stderr.strip().partition("\n")[0] or str(result.returncode)
        raise NamespaceError(f"{' '.join(command)}: {message}")
    return result.stdout
