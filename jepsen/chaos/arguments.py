"""The options of ``kvstore chaos``."""

from __future__ import annotations

import argparse
import shlex
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Final

from jepsen.chaos.faults import (
    ALL_FAULTS,
    FAULTS,
    FOR_CONTROLLERS,
    FOR_PROGRAMS,
    IN_EVERY_RUN,
    IN_FRONT,
    KUBERNETES_MIX,
    ONLY_KUBERNETES,
    PROGRAM_MIX,
    cluster_options,
)
from jepsen.chaos.program import ports, samples
from jepsen.chaos.program.schedule import FIRST
from jepsen.chaos.server_command import TERMS
from jepsen.options import above_zero, whole
from jepsen.workloads import WORKLOADS
from kvstore.cli.parser import Parser
from kvstore.testing.checks import rules
from kvstore.testing.checks.patience import KUBERNETES_PATIENCE_S, PATIENCE_S
from kvstore.testing.faults import steps
from kvstore.testing.faults.catalogue import KINDS, defaults
from kvstore.testing.faults.kind import Mix, Requires
from kvstore.testing.kube import manifests
from kvstore.testing.kube.nodes import MAX_NODES
from kvstore.text.spelling import did_you_mean, meant

MAX_COPIES: Final = 32
TIMEOUT_S: Final = 30.0
SIZE: Final = 3
SECONDS: Final = 60
KUBERNETES_S: Final = 90
SERVER_S: Final = 90
FAULT_S: Final = 2.0
SERVER_FAULT_S: Final = 1.2
"""Long enough for an election under the flags of `tuning`."""
MAX_RATE: Final = 50
SUM_OF_RATES: Final = 160
"""The workloads share one process, which this keeps below one core."""
_ABBREVIATED: Final = {
    "--b": "--binary",
    "--co": "--copies",
    "--l": "--loop",
    "--lo": "--loop",
    "--pa": "--pause-seconds",
    "--re": "--restartable",
    "--sh": "--shrink",
    "--u": "--user",
}
"""A release accepted these, and later options begin with the same letters."""
_FORMER_DEFAULTS: Final = {"clients": 4, "rate": 50}
"""A release accepted these values beside a command, where they have no effect."""
_FOR_WORKLOADS: Final = ("workloads", "clients", "rate", "network", "every_fault", "until_failure")
_FOR_PROGRAMS: Final = (
    "allow",
    "apply",
    "base_port",
    "check",
    "compare",
    "copies",
    "ignore",
    "kubernetes",
    "load",
    "loop",
    "nodes",
    "patience",
    "ready",
    "restartable",
    "setup",
    "supervised",
    "timeout",
    "show_values",
    "shrink",
    "steps",
    "strict",
    "tls",
    "update",
    "user",
)


def _described(kinds: Mapping[str, type]) -> str:
    """Return each name with the first line of its class's docstring."""
    return "".join(
        f"  {name:22} {(kind.__doc__ or '').strip().splitlines()[0]}\n"
        for name, kind in kinds.items()
    )


def _fault_lists() -> str:
    mix = {name: FOR_PROGRAMS[name] for name in PROGRAM_MIX}
    kubernetes = {name: FOR_CONTROLLERS[name] for name in KUBERNETES_MIX}
    others = {n: kind for n, kind in ALL_FAULTS.items() if n not in mix and n not in kubernetes}
    return (
        f"default faults with a command:\n{_described(mix)}\n"
        f"default faults with --kubernetes:\n{_described(kubernetes)}\n"
        f"other faults:\n{_described(others)}"
    )


def parser() -> argparse.ArgumentParser:
    """Return the parser of the command line."""
    made = Parser(
        prog="kvstore chaos",
        usage="%(prog)s [options] [-- COMMAND [ARGUMENT ...]]",
        description="""\
examples:
  kvstore chaos
      test the server itself, in two minutes
  kvstore chaos -- ./my-test.sh
      a program that checks its own results, and exits
  kvstore chaos --strict --supervised --base-port 2379 -- ./my-service
      a service as it is deployed, judged by its calls
  kvstore chaos --kubernetes --compare --apply crd.yaml --apply sample.yaml -- ./my-operator
      a Kubernetes controller

Start a cluster of real processes and inject faults.

With a COMMAND, test that program. It finds the cluster in ETCDCTL_ENDPOINTS, or
in {endpoints} or {urls} in its arguments, and passes if it exits with 0.
Checks look for misuse of etcd in its calls; with --strict, their errors fail it.
Without one, run built-in workloads and check the server's guarantees.

Exit code: 0 valid, 1 invalid, 2 wrong options or no start, 3 unknown.""",
        epilog=f"without a command, {TERMS}\nworkloads:\n{_described(WORKLOADS)}",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    made.add_argument(
        "--seconds",
        type=above_zero,
        default=SECONDS,
        help=f"seconds of faults (default {SECONDS}; with --kubernetes, at least {KUBERNETES_S};"
        f" without a command, {SERVER_S})",
    )
    made.add_argument(
        "--size", type=whole(1, 9), default=SIZE, help=f"members, 1 to 9 (default {SIZE})"
    )
    made.add_argument("--seed", type=int, help="random seed (default: a new one)")
    made.add_argument(
        "--clients", type=whole(1), default=3, help="clients of each workload (default 3)"
    )
    made.add_argument(
        "--rate",
        type=above_zero,
        help="operations per second and client (default 10; up to 50 with few workloads)",
    )
    made.add_argument(
        "--fault-seconds",
        type=above_zero,
        default=FAULT_S,
        help=f"mean length of a fault (default {FAULT_S:g}; without a command, {SERVER_FAULT_S:g})",
    )
    made.add_argument(
        "--pause-seconds",
        type=above_zero,
        default=0.5,
        help="mean pause between faults (default %(default)g)",
    )
    made.add_argument(
        "--workloads", type=_names(WORKLOADS), default=tuple(WORKLOADS), help=_known(WORKLOADS)
    )
    made.add_argument(
        "--faults",
        type=_names(ALL_FAULTS),
        default=tuple(FAULTS),
        help="only these, comma-separated",
    )
    made.add_argument(
        "--every-fault",
        action="store_true",
        help="without a command, go on until every kind of fault has come",
    )
    made.add_argument(
        "--until-failure",
        type=whole(1),
        nargs="?",
        const=0,
        metavar="RUNS",
        help="without a command, run one seed after another until one is invalid, or RUNS times",
    )
    made.add_argument(
        "--list-faults", action="store_true", help="print all faults with their effects, and exit"
    )
    made.add_argument(
        "--network",
        choices=("proxies", "namespaces"),
        default="proxies",
        help="how to break links: proxies on 127.0.0.1 (default), or network namespaces with"
        " nftables, which need root, drop packets below TCP, and exclude -- COMMAND",
    )
    server = made.add_mutually_exclusive_group()
    server.add_argument("--binary", help="server to test: any program that takes etcd's flags")
    server.add_argument(
        "--mutant", help="test a server broken on purpose (jepsen/results/README.md)"
    )
    made.add_argument(
        "--flags",
        type=_words,
        default=(),
        help="additional flags for every member: --flags='--max-txn-ops=200 --pre-vote'",
    )
    made.add_argument(
        "--out", type=Path, help="directory for history, logs and report (default: a new one)"
    )
    _add_program_options(made.add_argument_group("with a command"))
    return made


def _add_program_options(group: argparse._ArgumentGroup) -> None:
    group.add_argument(
        "--strict",
        action="store_true",
        help="fail at the first error that a check finds; the program need not exit",
    )
    group.add_argument(
        "--patience",
        type=above_zero,
        metavar="SECONDS",
        help="time that a process has to answer a lost watch, an ended lease or a failed call"
        f" (default {PATIENCE_S:g}; with --kubernetes, {KUBERNETES_PATIENCE_S:g})",
    )
    group.add_argument(
        "--allow",
        action="extend",
        type=_checks,
        metavar="NAME",
        help=f"turn a check off; repeatable: {', '.join(rules.CHECKS)}",
    )
    group.add_argument(
        "--setup",
        action="append",
        metavar="SHELL_COMMAND",
        help="run it before the program, to seed data or write a config file; with {copy} in it,"
        " once for each copy",
    )
    group.add_argument(
        "--ready",
        metavar="SHELL_COMMAND",
        help="faults wait until it exits with 0 (default: until the program has made no new kind"
        " of call for a second)",
    )
    group.add_argument(
        "--base-port",
        type=whole(1, 65535),
        metavar="PORT",
        help="serve a program with a fixed address on the ports of kvstore local: 2379",
    )
    group.add_argument(
        "--supervised",
        action="store_true",
        help="start the program again whenever it exits after a fault; it must stay up after"
        " healing",
    )
    group.add_argument(
        "--check",
        metavar="SHELL_COMMAND",
        help="for services: must exit with 0 after healing; retried while the program runs",
    )
    group.add_argument(
        "--load",
        action="append",
        metavar="SHELL_COMMAND",
        help="run it once beside the program, to give that work; no fault is aimed at it",
    )
    group.add_argument(
        "--compare",
        action="store_true",
        help="do the work twice without faults, and fail unless faults lead to the same keys or"
        " objects; with --kubernetes and no --load, copy the applied samples instead, and inject"
        " faults at each of the controller's writes",
    )
    group.add_argument(
        "--update",
        action="extend",
        type=_manifests,
        metavar="FILE",
        help="with --kubernetes --compare, a changed version of a sample, to test that update too;"
        " repeatable",
    )
    group.add_argument(
        "--ignore",
        action="append",
        metavar="PATTERN",
        help="with --compare, leave out a key, a kind or a field: 'logs/*', Job, .status.retries;"
        " repeatable",
    )
    group.add_argument(
        "--copies",
        type=whole(1, MAX_COPIES),
        default=1,
        help="run several copies, and pause them too; {copy} and KVSTORE_COPY are 1, 2 ...",
    )
    group.add_argument(
        "--kubernetes",
        action="store_true",
        help="run kube-apiserver on the cluster, and test a client of it; sets KUBECONFIG",
    )
    group.add_argument(
        "--apply",
        action="extend",
        type=_manifests,
        metavar="FILE",
        help="with --kubernetes, first install the objects in a file or folder; repeatable",
    )
    group.add_argument(
        "--show-values",
        action="store_true",
        help="show the text in Kubernetes objects other than Secrets, in findings and the report;"
        " it may contain a copy of a Secret",
    )
    group.add_argument(
        "--nodes",
        type=whole(0, MAX_NODES),
        default=0,
        help="with --kubernetes, simulated nodes: pods become ready, but no container runs",
    )
    group.add_argument(
        "--loop", action="store_true", help="start the program again whenever it exits with 0"
    )
    group.add_argument(
        "--restartable",
        action="store_true",
        help="also kill the program, between two writes if it makes any, and start it again",
    )
    group.add_argument(
        "--timeout",
        type=above_zero,
        metavar="SECONDS",
        help="time for --setup, the first call and --ready, and after healing for the exit, the"
        " check, or the end of the work of --compare (default 30)",
    )
    group.add_argument(
        "--shrink",
        action="store_true",
        help="after a failure, find the fewest faults that cause it",
    )
    group.add_argument(
        "--steps", type=_steps, help="only these faults of the seed: fail@3,kill@7 or none"
    )
    group.add_argument("--tls", action="store_true", help="serve over TLS, and set ETCDCTL_CACERT")
    group.add_argument(
        "--user",
        type=_user,
        metavar="NAME:PASSWORD",
        help="enable authentication with this user, and set ETCDCTL_USER",
    )


def parse(arguments: Sequence[str]) -> tuple[list[str], argparse.Namespace, list[str] | None]:
    """Return the words before ``--``, their options, and the command, if any. Exits if wrong."""
    made, words, command = parser(), list(arguments), None
    if "--" in words:
        at = words.index("--")
        words, command = words[:at], words[at + 1 :]
    made.set_defaults(faults=(), workloads=(), seconds=None, size=None, fault_seconds=None)
    words = [_unabbreviated(word) for word in words]
    options, unknown = made.parse_known_args(words)
    if unknown:
        hint = "" if unknown[0].startswith("-") else "; write -- before a command"
        if unknown[0] in {*ALL_FAULTS, *WORKLOADS}:
            hint = "; separate names with commas, and write -- before a command"
        made.error(f"unrecognized arguments: {' '.join(unknown)}{hint}")
    if options.list_faults:
        print(_fault_lists(), end="")
        made.exit()
    for name in _FOR_PROGRAMS if command is None else _FOR_WORKLOADS:
        default = made.get_default(name)
        if getattr(options, name) not in (default, _FORMER_DEFAULTS.get(name, default)):
            flag = f"--{name.replace('_', '-')}"
            made.error(f"{flag} works only with{'' if command is None else 'out'} -- COMMAND")
    options.load, *more = options.load or [None]
    if more:
        made.error("--load runs one command; join several as in 'first & second; wait'")
    options.setup, *more = options.setup or [None]
    if more:
        made.error("--setup runs one command; join several as in 'first && second'")
    options.size = options.size or _default_size(options)
    _choose_ports(made, options)
    options.named_faults = options.faults
    named = [*options.faults, *(step.name for step in options.steps or ())]
    needing = [f"the fault {name}" for name in named if name in ONLY_KUBERNETES]
    needing += [f"--{name}" for name in ("apply", "nodes") if getattr(options, name)]
    if needing and not options.kubernetes:
        made.error(f"{needing[0]} works only with --kubernetes")
    if options.kubernetes and options.user:
        made.error("--user does not work with --kubernetes: kube-apiserver sends no password")
    _check_compare(made, options, named)
    _check_updates(made, options)
    if command is None:
        _choose_for_workloads(made, options)
    elif not options.faults:
        mix = KUBERNETES_MIX if options.kubernetes else PROGRAM_MIX
        options.faults = mix + defaults(Mix.COPIES) * (options.copies > 1)
    options.first = () if options.kubernetes or options.named_faults else FIRST
    _choose_times(options, for_server=command is None)
    if options.restartable:
        options.faults += tuple(n for n in defaults(Mix.RESTARTABLE) if n not in options.faults)
    return words, options, command


def _choose_times(options: argparse.Namespace, *, for_server: bool) -> None:
    best: Sequence[str]
    if for_server:
        best, seconds, fault_s = IN_EVERY_RUN, SERVER_S, SERVER_FAULT_S
    elif options.kubernetes:
        best, seconds, fault_s = IN_FRONT, KUBERNETES_S, FAULT_S
    else:
        best, seconds, fault_s = FIRST, SECONDS, FAULT_S
    # One fault can take a whole lease, so a fixed time might not suffice for the best ones.
    open_ended = not options.seconds and not options.named_faults
    options.owed = [n for n in options.faults if options.every_fault or (open_ended and n in best)]
    options.has_seconds = bool(options.seconds)
    options.seconds = options.seconds or seconds
    options.fault_seconds = options.fault_seconds or fault_s


def _unabbreviated(word: str) -> str:
    flag, equals, value = word.partition("=")
    return _ABBREVIATED.get(flag, flag) + equals + value


def _default_size(options: argparse.Namespace) -> int:
    """A sweep is faster on one member, if neither a fault nor a check could tell."""
    sweeps = options.kubernetes and options.compare and not options.load
    may_use_members = options.faults or options.steps or options.seconds or options.check
    return 1 if sweeps and not may_use_members else SIZE


def _choose_ports(made: argparse.ArgumentParser, options: argparse.Namespace) -> None:
    if any(flag.lstrip("-").startswith("listen-client-urls") for flag in options.flags):
        made.error(
            "--flags: chaos chooses --listen-client-urls itself; for a program with a fixed"
            " address, pass --base-port 2379 instead"
        )
    if options.base_port and options.kubernetes:
        made.error("--base-port does not work with --kubernetes: the program must use KUBECONFIG")
    try:
        options.ports = ports.chosen(options.size, options.base_port)
    except ValueError as error:
        made.exit(2, f"{error}\n")


def _check_compare(
    made: argparse.ArgumentParser, options: argparse.Namespace, faults: Sequence[str]
) -> None:
    if not options.compare:
        if options.ignore:
            made.error("--ignore works only with --compare; --allow turns a check off")
    elif options.loop:
        made.error("--compare needs a fixed amount of work, so it does not work with --loop")
    elif "rollback" in faults:
        made.error("--compare does not work with the fault rollback, which loses writes on purpose")
    elif options.kubernetes and not options.load and not samples.among(options.apply or ()):
        made.error(
            "--compare needs work for the controller: --apply a sample of its custom resource, such"
            " as config/samples, or pass --load"
        )


def _check_updates(made: argparse.ArgumentParser, options: argparse.Namespace) -> None:
    if options.update and (options.load or not (options.kubernetes and options.compare)):
        made.error("--update works only with --kubernetes --compare, and without --load")
    known = samples.among(options.apply or ())
    for update in options.update or ():
        if not any(samples.is_same_object(update, each) for each in known):
            made.error(
                f"--update: {update} is not a version of a sample. Keep the apiVersion, kind,"
                f" namespace and name of one in --apply, such as {known[0]}"
            )


def _choose_for_workloads(made: argparse.ArgumentParser, options: argparse.Namespace) -> None:
    options.faults = options.faults or tuple(FAULTS)
    kinds = [ALL_FAULTS[name] for name in options.faults]
    for kind in kinds:
        if kind.name in KINDS and KINDS[kind.name].requires is Requires.PROGRAM:
            made.error(f"the fault {kind.name} works only with -- COMMAND")
    if options.network == "namespaces" and "call_faults" in cluster_options(kinds):
        made.error("faults on calls work only with --network=proxies")
    misled = {workload: kind.name for kind in kinds for workload in kind.misleads}
    for workload in options.workloads:
        if workload in misled:
            made.error(f"the workload {workload} would blame the server for {misled[workload]}")
    options.workloads = options.workloads or tuple(w for w in WORKLOADS if w not in misled)
    options.rate = options.rate or min(MAX_RATE, SUM_OF_RATES / len(options.workloads))


def _steps(text: str) -> tuple[steps.Step, ...]:
    try:
        chosen = steps.parse(text)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None
    for name in filter(None, (step.name for step in chosen)):
        _names(ALL_FAULTS)(name)
    return chosen


def _checks(text: str) -> list[str]:
    try:
        return sorted(rules.known(text.replace(",", " ").split() or [text]))
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None


def _manifests(path: str) -> list[manifests.Manifest]:
    try:
        return manifests.read(path)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None


def _user(text: str) -> str:
    if not all(text.partition(":")):
        raise argparse.ArgumentTypeError("expected NAME:PASSWORD")
    return text


def _known(names: Iterable[str]) -> str:
    return "comma-separated, from: " + ", ".join(names)


def _names(known: Iterable[str]) -> Callable[[str], tuple[str, ...]]:
    def parse(text: str) -> tuple[str, ...]:
        chosen = tuple(text.replace(",", " ").split())
        if not chosen:
            raise argparse.ArgumentTypeError("names none")
        for name in chosen:
            if name not in known:
                close = did_you_mean(meant(name, known))
                listed = "those in --list-faults" if known is ALL_FAULTS else ", ".join(known)
                raise argparse.ArgumentTypeError(f"{name!r} is not one of {listed}{close}")
        return chosen

    return parse


def _words(text: str) -> tuple[str, ...]:
    try:
        return tuple(shlex.split(text))
    except ValueError as error:
        raise argparse.ArgumentTypeError(f"{text!r}: {error}") from None
