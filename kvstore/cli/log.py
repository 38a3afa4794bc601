"""``kvstore log``: prints the end of Raft logs, from the members' files."""

import argparse
import shutil
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from kvstore.cli.local import lookup
from kvstore.cli.local.description import DIRECTORY_VARIABLE
from kvstore.cli.local.errors import LocalError, NoCluster
from kvstore.cli.parser import Parser
from kvstore.cli.raft_log.logs import Cell, Logs, Table, local_members
from kvstore.cli.raft_log.operations import Detail
from kvstore.system.console import print_text
from kvstore.text.table import table

_MIN_CELL_WIDTH: Final = 24
_PIPE_WIDTH: Final = 200
_LEGEND: Final = "Each entry begins with its term. A ? means that it is not known to be committed."


def parser() -> Parser:
    parser = Parser(
        prog="kvstore log",
        description="Print the end of a member's Raft log, or the logs of a local cluster side by"
        " side. It only reads files, so the members may be running, paused or stopped.",
    )
    parser.add_argument(
        "members", nargs="*", metavar="MEMBER", help="members of a local cluster (default: all)"
    )
    parser.add_argument(
        "--data-dir",
        type=Path,
        metavar="DIR",
        help="the data directory of a local cluster or of one member, or a member's --wal-dir"
        f" (default: {DIRECTORY_VARIABLE}, or else the cluster in {lookup.DEFAULT_ROOT}, here or"
        " above)",
    )
    parser.add_argument(
        "-n", "--last", type=int, default=10, metavar="N", help="entries of each log (default: 10)"
    )
    parser.add_argument("--values", action="store_true", help="show the values of puts too")
    return parser


def _cluster_directory() -> Path:
    """Return the directory of the running cluster, or else of a stopped one. Raises LocalError."""
    try:
        return lookup.find_cluster(None)
    except NoCluster:
        if named := lookup.named_directory(None):
            return named
    for group in lookup.default_directories():
        if stopped := [path for path in group if local_members(path)]:
            if len(stopped) > 1:
                paths = " and ".join(map(str, stopped))
                raise LocalError(f"there are clusters in {paths}: choose with --data-dir")
            return stopped[0]
    raise LocalError(
        f"there is no cluster in {lookup.DEFAULT_ROOT} of this folder or its parents:"
        " pass --data-dir. For the changes of a key, use kvstore history"
    )


def _directories(options: argparse.Namespace) -> dict[str, Path]:
    directory = options.data_dir or _cluster_directory()
    if not directory.is_dir():
        raise LocalError(f"{directory} is not a directory")
    members = local_members(directory) or {directory.name or str(directory): directory}
    if unknown := [name for name in options.members if name not in members]:
        raise LocalError(
            f"{unknown[0]!r} is not in {directory}, which has {', '.join(members)}. For an added"
            " member, pass its own --data-dir. For the changes of a key, use kvstore history"
        )
    if not options.data_dir:
        sys.stderr.write(f"Cluster: {directory.absolute()}\n")
    return {name: members[name] for name in options.members or members}


def one_log(logs: Table) -> str:
    rows = [("INDEX", "TERM", "COMMITTED", "OPERATION")]
    for index, cell in zip(logs.indexes, logs.columns[0].cells, strict=True):
        rows.append((str(index), str(cell.term), "yes" if cell.is_committed else "?", cell.text))
    return table(rows)


def side_by_side(logs: Table) -> str:
    room = shutil.get_terminal_size((_PIPE_WIDTH, 0)).columns - len("INDEX")
    width = max(room // len(logs.columns) - 2, _MIN_CELL_WIDTH)

    def text(cell: Cell) -> str:
        mark = " " if cell.is_committed else "?"
        whole = f"{cell.term}{mark} {cell.text}" if cell.term else cell.text
        return whole if len(whole) <= width else f"{whole[: width - 1]}…"

    names = (
        each.name if each.error else f"{each.name} (term {each.term})" for each in logs.columns
    )
    rows = [["INDEX", *names]]
    for at, index in enumerate(logs.indexes):
        if at and index != logs.indexes[at - 1] + 1:
            rows.append([":", *[""] * len(logs.columns)])
        rows.append([str(index), *(text(column.cells[at]) for column in logs.columns)])
    return f"{table(rows)}\n\n{_LEGEND}"


def main(arguments: Sequence[str]) -> int:
    options = (log_parser := parser()).parse_args(arguments)
    if options.last < 1:
        log_parser.error(f"--last must be 1 or more (set to {options.last})")
    try:
        logs = Logs(_directories(options), options.last).table(
            Detail.VALUES if options.values else Detail.KEYS
        )
    except (LocalError, OSError) as error:
        sys.stderr.write(f"kvstore log: {error}\n")
        return 1
    failed = [column for column in logs.columns if column.error]
    if len(failed) < len(logs.columns):
        print_text((side_by_side(logs) if len(logs.columns) > 1 else one_log(logs)) + "\n")
    sys.stderr.writelines(f"kvstore log: {column.name}: {column.error}\n" for column in failed)
    return 1 if failed else 0
