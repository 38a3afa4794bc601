"""Command-line options for testing the server. Most also apply to testing a program."""

import argparse
import shlex
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from jepsen.generator import IN_EVERY_RUN
from jepsen.workloads import ALL_WORKLOADS, WORKLOADS
from jepsen.workloads.users import Users
from kvstore.cli.chaos.options import (
    FAULT_S,
    KUBERNETES_S,
    SECONDS,
    SIZE,
    choose_times,
    names_among,
)
from kvstore.cli.option_types import above_zero, whole
from kvstore.nemesis.catalogue import FAULTS, SERVER_MIX
from kvstore.nemesis.driver import cluster_options
from kvstore.nemesis.kind import Requires
from kvstore.text import quantities

SERVER_S: Final = 90
EPISODE_SHARE: Final = 0.5
"""Share of a server test's time for episodes, unless the user chooses faults or workloads."""
SERVER_FAULT_S: Final = 1.2
"""Default mean fault length in a server test: enough for an election with the `tuning` flags."""
MAX_RATE: Final = 50
SUM_OF_RATES: Final = 160
"""Sum of the per-client rates of all workloads. It keeps their one process below one core."""
ONLY_FOR_SERVER: Final = (
    "workloads",
    "clients",
    "rate",
    "network",
    "every_fault",
    "until_failure",
    "episode",
)


def add(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--seconds",
        type=quantities.seconds,
        default=SECONDS,
        help=f"how long to inject faults (default: at least {SECONDS} for a program,"
        f" {KUBERNETES_S} with --kubernetes, and {SERVER_S} for a server test, which then goes on"
        " until it has done the work that it owes). A server test gives half of the time to"
        " episodes, unless you pass --faults or --workloads. A program's further runs get as"
        " much time again",
    )
    parser.add_argument(
        "--size",
        type=whole(1, 9),
        default=SIZE,
        help=f"number of members, 1 to 9 (default: {SIZE})",
    )
    parser.add_argument("--seed", type=int, help="random seed (default: a new one)")
    parser.add_argument(
        "--clients", type=whole(1), default=3, help="number of clients per workload (default: 3)"
    )
    parser.add_argument(
        "--rate",
        type=above_zero,
        help="operations per second for each client (default: about 10, rising to 50 as you select"
        " fewer workloads)",
    )
    parser.add_argument(
        "--fault-seconds",
        type=quantities.seconds,
        default=FAULT_S,
        help=f"mean duration of a fault (default: {FAULT_S:g} for a program, {SERVER_FAULT_S:g}"
        " for a server test)",
    )
    parser.add_argument(
        "--pause-seconds",
        type=quantities.seconds,
        default=0.5,
        help="mean pause between faults (default: %(default)g)",
    )
    parser.add_argument(
        "--workloads",
        type=names_among(ALL_WORKLOADS),
        default=tuple(WORKLOADS),
        help=_known(ALL_WORKLOADS),
    )
    parser.add_argument(
        "--faults",
        type=names_among(FAULTS),
        default=SERVER_MIX,
        help="inject only these kinds of fault, comma-separated; see --list-faults",
    )
    parser.add_argument(
        "--every-fault",
        action="store_true",
        help="continue a server test until every kind of fault has been injected",
    )
    parser.add_argument(
        "--until-failure",
        type=whole(1),
        nargs="?",
        const=0,
        metavar="RUNS",
        help="repeat a server test with new seeds until a run fails, at most RUNS times if given",
    )
    parser.add_argument(
        "--episode",
        type=whole(1),
        metavar="NUMBER",
        help="run only this episode of a server test, as a finding's narrow: command does",
    )
    parser.add_argument(
        "--list-faults", action="store_true", help="print all faults with their effects, and exit"
    )
    parser.add_argument(
        "--network",
        choices=("proxies", "namespaces"),
        default="proxies",
        help="how to break network links: with proxies on 127.0.0.1 (default), or by dropping"
        " packets with nftables in network namespaces. Namespaces need root, and work only"
        " in a server test",
    )
    parser.add_argument("--binary", help="server to test: any program that takes etcd's flags")
    parser.add_argument(
        "--flags",
        type=_words,
        default=(),
        help="extra server flags for every member, as in --flags='--max-txn-ops=200 --pre-vote'",
    )
    parser.add_argument(
        "--tls",
        action="store_true",
        help="serve over TLS. A program gets ETCDCTL_CACERT. In a server test, clients and peers"
        " must show certificates",
    )
    parser.add_argument(
        "--user",
        type=_user,
        metavar="NAME:PASSWORD",
        help="enable authentication with this user. A program gets ETCDCTL_USER. A server test adds"
        " the workload users; it uses JWT if the seed is odd, unless --flags sets --auth-token."
        " If NAME is root, its clients log in as app, so that permissions apply to them",
    )
    parser.add_argument(
        "--out",
        type=Path,
        help="directory for history, logs, report and JUnit file (default: a new one)",
    )


def complete(parser: argparse.ArgumentParser, options: argparse.Namespace) -> None:
    """Fill in the defaults that depend on other options. Exits if options conflict."""
    is_chosen = bool(options.faults or options.workloads)
    if is_chosen and options.episode:
        parser.error("an episode draws its own fault and requests: omit --faults and --workloads")
    if options.episode and options.seed is None:
        parser.error("--episode needs the --seed of the run whose episode it repeats")
    options.faults = options.faults or SERVER_MIX
    kinds = [FAULTS[name] for name in options.faults]
    for kind in kinds:
        if Requires.PROGRAM in kind.requires:
            parser.error(f"the fault {kind.name} works only with -- COMMAND")
    if options.network == "namespaces" and "call_faults" in cluster_options(kinds):
        parser.error("faults on calls work only with --network=proxies")
    misled = {workload: kind.name for kind in kinds for workload in kind.misleads}
    for workload in options.workloads:
        if workload in misled:
            parser.error(f"the workload {workload} would blame the server for {misled[workload]}")
    options.workloads = options.workloads or tuple(w for w in WORKLOADS if w not in misled)
    if options.user:
        options.workloads = tuple(dict.fromkeys([*options.workloads, Users.name]))
    elif Users.name in options.workloads:
        parser.error(f"the workload {Users.name} needs --user NAME:PASSWORD")
    options.rate = options.rate or min(MAX_RATE, SUM_OF_RATES / len(options.workloads))
    choose_times(options, IN_EVERY_RUN, SERVER_S, SERVER_FAULT_S)
    if options.seconds >= SERVER_S and not options.every_fault:
        options.owed = [name for name in options.faults if name in IN_EVERY_RUN]
    options.owes_work = not (is_chosen or options.has_seconds)
    options.episodes_s = 0.0 if is_chosen else EPISODE_SHARE * options.seconds


def _known(names: Iterable[str]) -> str:
    return "workloads of a server test, comma-separated: " + ", ".join(names)


def _words(text: str) -> tuple[str, ...]:
    try:
        return tuple(shlex.split(text))
    except ValueError as error:
        raise argparse.ArgumentTypeError(f"{text!r}: {error}") from None


def _user(text: str) -> str:
    if not all(text.partition(":")):
        raise argparse.ArgumentTypeError("expected NAME:PASSWORD")
    return text
