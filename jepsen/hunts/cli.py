"""``python -m jepsen hunts``: look for etcd's known bugs in a server.

``--json`` keeps the results in a file, next to other servers' results. ``--table`` writes them into
the table of ``jepsen/results/README.md``, or prints the table outside a source checkout.
"""

import argparse
import json
import sys
from collections.abc import Iterable, Sequence
from dataclasses import asdict
from pathlib import Path
from typing import Final

from jepsen import document
from jepsen.hunts import compactions, leases, permissions, reads, snapshots, watches
from jepsen.hunts.base import Hunt, Outcome, Result, Server, hunt
from kvstore.cli.option_types import output_directory, output_file
from kvstore.cli.parser import Parser
from kvstore.text.spelling import did_you_mean, meant

_MODULES: Final = (watches, compactions, snapshots, leases, reads, permissions)
HUNTS: Final[dict[str, Hunt]] = {each.name: each for module in _MODULES for each in module.HUNTS}
RESULTS: Final = Path("jepsen/results/hunts.json")


def parser() -> argparse.ArgumentParser:
    parser = Parser(
        prog="python -m jepsen hunts",
        description="Look for etcd's known bugs in a server. Exit code: 0 if kvstore has none of"
        " them (with --binary: always), 1 if it has one, 3 if one was not tried.",
    )
    parser.add_argument("--binary", help="server program to test (default: kvstore)")
    parser.add_argument("--only", default="", help=f"comma-separated, from: {', '.join(HUNTS)}")
    parser.add_argument("--cheap", action="store_true", help="only hunts that take a few seconds")
    parser.add_argument("--json", type=Path, help="add the results to this file")
    parser.add_argument(
        "--out", type=output_directory, help="keep the members' data and logs in this directory"
    )
    parser.add_argument("--table", action="store_true", help="only write the table of past results")
    return parser


def main(arguments: Sequence[str]) -> int:
    options = parser().parse_args(arguments)
    if options.json and (why := _why_unusable(options.json, writing=not options.table)):
        sys.stderr.write(f"--json: {why}\n")
        return 2
    if options.table:
        return _write_table(options.json or RESULTS)
    names = tuple(filter(None, options.only.split(","))) or tuple(HUNTS)
    for name in names:
        if name not in HUNTS:
            hint = did_you_mean(meant(name, HUNTS))
            sys.stderr.write(f"--only: {name!r} is not one of {', '.join(HUNTS)}{hint}\n")
            return 2
    try:
        server = Server.of(options.binary) if options.binary else Server()
    except (OSError, ValueError) as error:
        sys.stderr.write(f"--binary: {error}\n")
        return 2
    results = []
    for name in names:
        if options.cheap and not HUNTS[name].cheap:
            continue
        result = hunt(HUNTS[name], server, options.out)
        results.append(result)
        print(line(result), flush=True)
        if options.json:
            remember(options.json, [result])
    found = [result.hunt for result in results if result.outcome is Outcome.FOUND]
    print(f"\n{server}: {len(found)} of {len(results)} found: {', '.join(found) or 'none'}")
    if found and not options.binary:
        return 1
    return 3 if any(result.outcome is Outcome.NOT_TRIED for result in results) else 0


def _why_unusable(path: Path, *, writing: bool) -> str:
    """Return why a file cannot hold results, or "" if it can."""
    try:
        read(output_file(str(path)) if writing else path)
    except (OSError, argparse.ArgumentTypeError) as error:
        return str(error)
    except ValueError, TypeError, LookupError:
        return f"{path} does not contain results of hunts"
    return ""


def _write_table(path: Path) -> int:
    results = read(path)
    if not results:
        sys.stderr.write(f"--table: no results in {path}; name those of a run with --json\n")
        return 2
    if document.DOCUMENT.exists():
        document.write("hunts", table(results))
    else:
        sys.stdout.write(table(results))
    return 0


def line(result: Result) -> str:
    cost = f"{_tries(result)}, {result.seconds:.1f} s"
    text = f"\n          {result.text}" if result.text else ""
    return (
        f"{result.hunt:20} {result.outcome.upper():17} {cost:20} {HUNTS[result.hunt].broken}{text}"
    )


def read(path: Path) -> list[Result]:
    """Return the results in a file, or none if it does not exist."""
    return (
        [Result.from_json(fields) for fields in json.loads(path.read_text())]
        if (path.exists())
        else []
    )


def remember(path: Path, results: Iterable[Result]) -> None:
    """Add results to a file. They replace earlier ones of the same hunt and server."""
    latest = {(result.server, result.hunt): result for result in (*read(path), *results)}
    lines = ",\n".join(json.dumps(asdict(latest[key]), sort_keys=True) for key in sorted(latest))
    path.write_text(f"[\n{lines}\n]\n")


def table(results: Iterable[Result]) -> str:
    """Return the table as Markdown: one row for each hunt, one column for each server."""
    by_cell = {(result.hunt, result.server): result for result in results}
    servers = sorted({server for _, server in by_cell})
    lines = [
        f"{_counts(by_cell.values(), servers)}.",
        "",
        "| Bug | Promise | " + " | ".join(servers) + " |",
        "|---|---|" + "---|" * len(servers),
    ]
    for name, each in HUNTS.items():
        cells = " | ".join(_cell(by_cell.get((name, server))) for server in servers)
        lines.append(f"| {name} | {each.broken} | {cells} |")
    lines += ["", "Evidence, and why some hunts are not possible:", ""]
    for name in HUNTS:
        rows = [by_cell[name, server] for server in servers if (name, server) in by_cell]
        for text in dict.fromkeys(result.text for result in rows if result.text):
            where = ", ".join(result.server for result in rows if result.text == text)
            lines.append(f"- {name}, {where}: {_escaped(text)}")
    return "\n".join(lines) + "\n"


def _counts(results: Iterable[Result], servers: Sequence[str]) -> str:
    counts = dict.fromkeys(servers, 0)
    for result in results:
        if result.outcome is Outcome.FOUND:
            counts[result.server] += 1
    return "Found: " + ", ".join(f"{number} in {server}" for server, number in counts.items())


def _cell(result: Result | None) -> str:
    if result is None:
        return "not looked for"
    if result.outcome is Outcome.NOT_POSSIBLE:
        return str(result.outcome)
    outcome = f"**{result.outcome}**" if result.outcome is Outcome.FOUND else result.outcome
    return f"{outcome}, {_tries(result)}, {result.seconds:.1f} s"


def _tries(result: Result) -> str:
    return "1 try" if result.tries == 1 else f"{result.tries} tries"


def _escaped(text: str) -> str:
    return " ".join(text.split()).replace("<", "&lt;").replace("|", "\\|")
