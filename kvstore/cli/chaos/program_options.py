"""The options of ``kvstore chaos -- COMMAND``."""

import argparse
from collections.abc import Sequence
from functools import partial
from typing import Final

from kvstore.cli.chaos.options import (
    FAULT_S,
    KUBERNETES_S,
    SECONDS,
    SIZE,
    choose_times,
    names_among,
)
from kvstore.cli.option_types import whole
from kvstore.cluster.kubernetes import manifests
from kvstore.cluster.kubernetes.nodes import MAX_NODES
from kvstore.nemesis import steps
from kvstore.nemesis.catalogue import (
    FAULTS,
    IN_FRONT,
    KUBERNETES_MIX,
    ONLY_KUBERNETES,
    PROGRAM_MIX,
    defaults,
)
from kvstore.nemesis.kind import Mix
from kvstore.testing.chaos import ports, samples
from kvstore.testing.chaos.schedule import FIRST
from kvstore.testing.checks import rules
from kvstore.testing.checks.patience import KUBERNETES_PATIENCE_S, PATIENCE_S
from kvstore.text import quantities
from kvstore.transfer.key_file import KeyFile

MAX_COPIES: Final = 32
TIMEOUT_S: Final = 30.0


def add(group: argparse._ActionsContainer) -> None:
    group.add_argument(
        "--service",
        action="store_true",
        help="declare that the program need not exit, as --strict and --supervised also do. Any"
        " other program passes only if it exits with 0",
    )
    group.add_argument(
        "--strict",
        action="store_true",
        help="let the checks alone judge the program, which need not exit: let it recover from"
        " each fault, count its watches and leased keys, and stop at the first error",
    )
    group.add_argument(
        "--patience",
        type=quantities.seconds,
        metavar="SECONDS",
        help="time allowed for the program to recover from a lost watch, a lost lease or a"
        f" failed call (default: {PATIENCE_S:g}, or {KUBERNETES_PATIENCE_S:g} with"
        " --kubernetes)",
    )
    group.add_argument(
        "--allow",
        action="extend",
        type=_checks,
        metavar="NAME",
        help=f"turn off the named check; repeatable. The checks are: {', '.join(rules.CHECKS)}",
    )
    group.add_argument(
        "--deny",
        action="extend",
        type=partial(_checks, also=[rules.WARNINGS]),
        metavar="NAME",
        help=f"fail at the warnings of the named check too, or with '{rules.WARNINGS}' at those of"
        " all checks; repeatable, and implies --strict. For watch-abandoned and key-not-restored,"
        " the program must keep what it keeps without faults",
    )
    group.add_argument(
        "--import",
        type=_keys,
        metavar="FILE",
        help="fill each run's cluster with the keys of a file that kvstore import reads",
    )
    group.add_argument(
        "--setup",
        action="append",
        metavar="SHELL_COMMAND",
        help="command that runs before the program, for example to write a config file; if it"
        " contains {copy}, it runs once for each copy of the program",
    )
    group.add_argument(
        "--ready",
        metavar="SHELL_COMMAND",
        help="delay all faults until this command succeeds (default: delay the timed faults until"
        " the program has made no new kind of call for one second)",
    )
    group.add_argument(
        "--base-port",
        type=whole(1, 65535),
        metavar="PORT",
        help="client port of the first member, for a program with a fixed address such as :2379",
    )
    group.add_argument(
        "--supervised",
        action="store_true",
        help="restart the program whenever it exits after a fault; once the faults end, it must"
        " stay up",
    )
    group.add_argument(
        "--check",
        metavar="SHELL_COMMAND",
        help="command that must succeed once the program has exited. For a service, it is retried"
        " once the faults end, after waiting for an exit if you pass --timeout",
    )
    group.add_argument(
        "--load",
        action="append",
        metavar="SHELL_COMMAND",
        help="command that runs once, to give the program work; faults do not target this"
        " command, but can affect it",
    )
    group.add_argument(
        "--compare",
        action="store_true",
        help="fail unless the run ends with the same keys or objects as two runs without faults."
        " With --kubernetes and no --load, chaos instead creates many duplicates of the sample"
        " resources in --apply, and injects faults at each of the controller's writes",
    )
    group.add_argument(
        "--update",
        action="extend",
        type=_manifests,
        metavar="FILE",
        help="also test updating a sample resource from --apply to the version in FILE; needs"
        " --kubernetes --compare; repeatable",
    )
    group.add_argument(
        "--ignore",
        action="append",
        metavar="PATTERN",
        help="exclude keys ('logs/*'), a Kubernetes kind (Job) or a field (.status.retries) from"
        " --compare; repeatable",
    )
    group.add_argument(
        "--copies",
        type=whole(1, MAX_COPIES),
        default=1,
        help="run this many processes of the program; each gets its number, starting at 1, in"
        " the placeholder {copy} and the variable KVSTORE_COPY",
    )
    group.add_argument(
        "--kubernetes",
        action="store_true",
        help="run kube-apiserver on the cluster, and test the program as a Kubernetes client;"
        " sets KUBECONFIG",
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
        help="show the string values of Kubernetes objects in findings and the report. Secrets"
        " stay hidden, but other objects may contain data copied from them",
    )
    group.add_argument(
        "--nodes",
        type=whole(0, MAX_NODES),
        default=0,
        help="number of simulated nodes for --kubernetes; their pods become ready, but no"
        " container runs",
    )
    group.add_argument(
        "--loop", action="store_true", help="start the program again whenever it exits with 0"
    )
    group.add_argument(
        "--restartable",
        action="store_true",
        help="also kill and restart the program; if it writes, the kill comes between two writes",
    )
    group.add_argument(
        "--timeout",
        type=quantities.seconds,
        metavar="SECONDS",
        help="time limit for --setup, --ready and --check. The program also has this long to make"
        " its first call, and to finish after the faults end (default: 30)",
    )
    group.add_argument(
        "--shrink",
        action="store_true",
        help="after a failure, find the fewest faults that cause it",
    )
    group.add_argument(
        "--steps",
        type=_steps,
        help="replay only these faults of the run that --seed selects, each as FAULT@STEP"
        " (fail@3,kill@7) or as a repeat: line names it; 'none' injects no faults",
    )


def names() -> list[str]:
    """Return the attribute names of the options that `add` adds."""
    parser = argparse.ArgumentParser()
    add(parser)
    return sorted(vars(parser.parse_args([])))


def check(parser: argparse.ArgumentParser, options: argparse.Namespace) -> None:
    """Choose the cluster's size and ports. Exits if options conflict, with or without a command."""
    for name, joined in (("load", "first & second; wait"), ("setup", "first && second")):
        first, *more = getattr(options, name) or [None]
        if more:
            parser.error(f"--{name} runs one command; join several as in {joined!r}")
        setattr(options, name, first)
    options.size = options.size or _default_size(options)
    _choose_ports(parser, options)
    _choose_denied(parser, options)
    faults = [*options.faults, *(step.name for step in options.steps or ())]
    _check_kubernetes(parser, options, faults)
    _check_compare(parser, options, faults)
    _check_updates(parser, options)


def complete(options: argparse.Namespace) -> None:
    """Fill in the default faults and times."""
    if not options.faults:
        mix = KUBERNETES_MIX if options.kubernetes else PROGRAM_MIX
        options.faults = mix + defaults(Mix.COPIES) if options.copies > 1 else mix
    options.first = () if options.kubernetes or options.named_faults else FIRST
    best, seconds = (IN_FRONT, KUBERNETES_S) if options.kubernetes else (FIRST, SECONDS)
    choose_times(options, best, seconds, FAULT_S)
    if options.restartable:
        options.faults += tuple(n for n in defaults(Mix.RESTARTABLE) if n not in options.faults)


def _default_size(options: argparse.Namespace) -> int:
    """Return the default cluster size: 1 for a sweep that needs no more, since that is faster."""
    sweeps = options.kubernetes and options.compare and not options.load
    may_use_members = options.faults or options.steps or options.seconds or options.check
    return 1 if sweeps and not may_use_members else SIZE


def _choose_denied(parser: argparse.ArgumentParser, options: argparse.Namespace) -> None:
    try:
        options.denied = rules.denied(options.deny or (), options.allow or ())
    except ValueError as error:
        parser.error(f"--deny: {error}")
    if options.deny:
        options.strict = True


def _choose_ports(parser: argparse.ArgumentParser, options: argparse.Namespace) -> None:
    if any(flag.lstrip("-").startswith("listen-client-urls") for flag in options.flags):
        parser.error(
            "--flags: chaos chooses --listen-client-urls itself; for a program with a fixed"
            " address, pass --base-port 2379 instead"
        )
    if options.base_port and options.kubernetes:
        parser.error("--base-port does not work with --kubernetes: the program must use KUBECONFIG")
    try:
        options.ports = ports.chosen(options.size, options.base_port)
    except ValueError as error:
        parser.exit(2, f"{error}\n")


def _check_kubernetes(
    parser: argparse.ArgumentParser, options: argparse.Namespace, faults: Sequence[str]
) -> None:
    dependents = [f"the fault {name}" for name in faults if name in ONLY_KUBERNETES]
    dependents += [f"--{name}" for name in ("apply", "nodes") if getattr(options, name)]
    if dependents and not options.kubernetes:
        parser.error(f"{dependents[0]} works only with --kubernetes")
    if options.kubernetes and any(step.call for step in options.steps or ()):
        parser.error("--steps: a fault at a call works only without --kubernetes")
    if options.kubernetes and options.user:
        parser.error("--user does not work with --kubernetes: kube-apiserver sends no password")


def _check_compare(
    parser: argparse.ArgumentParser, options: argparse.Namespace, faults: Sequence[str]
) -> None:
    if not options.compare:
        if options.ignore:
            parser.error("--ignore works only with --compare; --allow turns a check off")
    elif options.loop:
        parser.error("--compare needs a fixed amount of work, so it does not work with --loop")
    elif "rollback" in faults:
        parser.error(
            "--compare does not work with the fault rollback, which loses writes on purpose"
        )
    elif options.kubernetes and not options.load and not samples.among(options.apply or ()):
        parser.error(
            "--compare needs work for the controller: --apply a sample of its custom resource, such"
            " as config/samples, or pass --load"
        )


def _check_updates(parser: argparse.ArgumentParser, options: argparse.Namespace) -> None:
    if options.update and (options.load or not (options.kubernetes and options.compare)):
        parser.error("--update works only with --kubernetes --compare, and without --load")
    applied = samples.among(options.apply or ())
    for update in options.update or ():
        if not any(samples.is_same_object(update, each) for each in applied):
            parser.error(
                f"--update: {update} is not a version of a sample. Keep the apiVersion, kind,"
                f" namespace and name of one in --apply, such as {applied[0]}"
            )


def _steps(text: str) -> tuple[steps.Step, ...]:
    try:
        chosen = steps.parse(text)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None
    for step in chosen:
        names_among(FAULTS)(step.name)
    return chosen


def _checks(text: str, also: Sequence[str] = ()) -> list[str]:
    try:
        return sorted(rules.known(text.replace(",", " ").split() or [text], also=also))
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None


def _keys(path: str) -> KeyFile:
    try:
        return KeyFile.read(path)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None


def _manifests(path: str) -> list[manifests.Manifest]:
    try:
        return manifests.read(path)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None
