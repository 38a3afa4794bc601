"""Parse the command line of ``kvstore chaos``."""

import argparse
from collections.abc import Mapping, Sequence

from jepsen.cli import server_options
from jepsen.cli.server_command import TERMS
from jepsen.workloads import ALL_WORKLOADS
from kvstore.cli.chaos import program_options
from kvstore.cli.parser import Parser
from kvstore.nemesis.catalogue import FAULTS, FOR_CONTROLLERS, KUBERNETES_MIX, PROGRAM_MIX


def _described(meanings: Mapping[str, str]) -> str:
    return "".join(f"  {name:22} {meaning}\n" for name, meaning in meanings.items())


def _workload_list() -> str:
    docstrings = {name: workload.__doc__ or "" for name, workload in ALL_WORKLOADS.items()}
    return _described({name: text.partition("\n")[0] for name, text in docstrings.items()})


def _fault_lists() -> str:
    mix = {name: FAULTS[name].meaning for name in PROGRAM_MIX}
    kubernetes = {name: FOR_CONTROLLERS[name].meaning for name in KUBERNETES_MIX}
    others = {name: kind.meaning for name, kind in FAULTS.items() if name not in mix | kubernetes}
    return (
        f"default faults with a command:\n{_described(mix)}\n"
        f"default faults with --kubernetes:\n{_described(kubernetes)}\n"
        f"other faults:\n{_described(others)}"
    )


def parser() -> argparse.ArgumentParser:
    chaos_parser = Parser(
        prog="kvstore chaos",
        usage="%(prog)s [options] [-- COMMAND [ARGUMENT ...]]",
        description="""\
examples:
  kvstore chaos
      test the server itself, in three minutes
  kvstore chaos -- ./my-test.sh
      test a program that checks its own results and exits
  kvstore chaos --strict --supervised --base-port 2379 -- ./my-service
      test an unmodified service by checking its etcd calls
  kvstore chaos --kubernetes --compare --apply crd.yaml --apply sample.yaml -- ./my-operator
      test a Kubernetes controller

Start a cluster of real processes and inject faults.

With a COMMAND, test that program. It gets the cluster's addresses from
ETCDCTL_ENDPOINTS, or from the placeholders {endpoints} and {urls} in its
arguments. The run passes if the program exits with 0, and the checks find no
misuse of etcd in its calls.

Without a COMMAND, run a server test: built-in workloads check the server's
guarantees.

Exit codes: 0 valid (passed), 1 invalid (failed), 2 bad options or failure to
start, 3 unknown (inconclusive), 130 or 143 interrupted by SIGINT or SIGTERM.""",
        epilog=f"without a command, {TERMS}\nworkloads:\n{_workload_list()}",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    server_options.add(chaos_parser)
    program_options.add(chaos_parser.add_argument_group("with a command"))
    return chaos_parser


def parse(arguments: Sequence[str]) -> tuple[list[str], argparse.Namespace, list[str] | None]:
    """Split the arguments into (words before ``--``, parsed options, command or None)."""
    chaos_parser = parser()
    words = list(arguments)
    command = None
    if "--" in words:
        at = words.index("--")
        words, command = words[:at], words[at + 1 :]
    chaos_parser.set_defaults(faults=(), workloads=(), seconds=None, size=None, fault_seconds=None)
    options, unknown = chaos_parser.parse_known_args(words)
    if unknown:
        hint = "" if unknown[0].startswith("-") else "; write -- before a command"
        if unknown[0] in {*FAULTS, *ALL_WORKLOADS}:
            hint = "; separate names with commas, and write -- before a command"
        chaos_parser.error(f"unrecognized arguments: {' '.join(unknown)}{hint}")
    if options.list_faults:
        print(_fault_lists(), end="")
        chaos_parser.exit()
    for name in program_options.names() if command is None else server_options.ONLY_FOR_SERVER:
        if getattr(options, name) != chaos_parser.get_default(name):
            flag = f"--{name.replace('_', '-')}"
            chaos_parser.error(
                f"{flag} works only with{'' if command is None else 'out'} -- COMMAND"
            )
    options.named_faults = options.faults
    program_options.check(chaos_parser, options)
    if command is None:
        server_options.complete(chaos_parser, options)
    else:
        program_options.complete(options)
    return words, options, command
