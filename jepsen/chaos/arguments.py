"""The options of ``kvstore chaos``."""

from __future__ import annotations

import argparse
import shlex
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path

from jepsen.chaos.faults import FAULTS
from jepsen.chaos.runner import Plan
from jepsen.chaos.server_command import TERMS
from jepsen.options import above_zero, whole
from jepsen.workloads import WORKLOADS


def _described(kinds: Mapping[str, type]) -> str:
    """Return each name with the first line of its class's docstring."""
    return "".join(
        f"  {name:18} {(kind.__doc__ or '').strip().splitlines()[0]}\n"
        for name, kind in kinds.items()
    )


def parser() -> argparse.ArgumentParser:
    """Return the parser of the command line."""
    made = argparse.ArgumentParser(
        prog="kvstore chaos",
        description="Run workloads on a cluster of real processes, inject faults, and check that"
        " the cluster kept its promises. Exit code: 0 valid, 1 invalid, 2 wrong options or the"
        " cluster did not start, 3 unknown.",
        epilog=f"{TERMS}\nworkloads:\n{_described(WORKLOADS)}\nfaults:\n{_described(FAULTS)}",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    made.add_argument(
        "--seconds", type=above_zero, default=60, help="seconds of faults (default 60)"
    )
    made.add_argument("--size", type=whole(1, 9), default=3, help="members, 1 to 9 (default 3)")
    made.add_argument("--seed", type=int, help="random seed (default: the current time)")
    made.add_argument(
        "--clients", type=whole(1), default=4, help="clients of each workload (default 4)"
    )
    made.add_argument(
        "--rate", type=above_zero, default=50, help="operations per second and client (default 50)"
    )
    made.add_argument(
        "--fault-seconds",
        type=above_zero,
        default=Plan(0).fault_s,
        help="mean length of a fault (default %(default)g)",
    )
    made.add_argument(
        "--pause-seconds",
        type=above_zero,
        default=Plan(0).pause_s,
        help="mean pause between faults (default %(default)g)",
    )
    made.add_argument(
        "--workloads", type=_names(WORKLOADS), default=tuple(WORKLOADS), help=_known(WORKLOADS)
    )
    made.add_argument("--faults", type=_names(FAULTS), default=tuple(FAULTS), help=_known(FAULTS))
    made.add_argument(
        "--network",
        choices=("proxies", "namespaces"),
        default="proxies",
        help="how to break links: proxies on 127.0.0.1 (default), or network namespaces with"
        " nftables, which need root and drop packets below TCP",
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
    return made


def _known(names: Iterable[str]) -> str:
    return "comma-separated, from: " + ", ".join(names)


def _names(known: Iterable[str]) -> Callable[[str], tuple[str, ...]]:
    def parse(text: str) -> tuple[str, ...]:
        chosen = tuple(filter(None, text.split(",")))
        if not chosen:
            raise argparse.ArgumentTypeError("names none")
        for name in chosen:
            if name not in known:
                raise argparse.ArgumentTypeError(f"{name!r} is not one of {', '.join(known)}")
        return chosen

    return parse


def _words(text: str) -> tuple[str, ...]:
    try:
        return tuple(shlex.split(text))
    except ValueError as error:
        raise argparse.ArgumentTypeError(f"{text!r}: {error}") from None
