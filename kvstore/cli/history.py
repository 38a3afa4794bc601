"""``kvstore history KEY``: the changes of a key, newest first, back to the last compaction."""

import argparse
import os
import sys
from bisect import bisect_left
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Final

from kvstore.cli.actions import EXIT_ERROR, Invocation, failing_as, run
from kvstore.cli.flag_parser import FlagParser
from kvstore.cli.global_flags import add_flags
from kvstore.cli.history_output import Change, History, as_json, text_lines
from kvstore.cli.key_output import SHOW_SECRETS
from kvstore.cli.terminal import unguarded
from kvstore.client import Client, Compacted
from kvstore.system.console import encode_word

REPLAY_S: Final = 30.0
"""Time allowed to replay the history, unless ``--command-timeout`` is longer."""


def main(arguments: Sequence[str], environment: Mapping[str, str] = os.environ) -> int:
    options = parser(environment).read(arguments)
    plain = environment.get("NO_COLOR") or environment.get("TERM") == "dumb"
    options.colour = sys.stdout.isatty() and not plain
    return run(_print_history, options, environment)


def _print_history(call: Invocation) -> None:
    options = call.options
    key = encode_word(options.key_name)
    timeout_s = max(REPLAY_S, options.command_timeout)
    with failing_as(EXIT_ERROR, options.endpoints):
        history = read(call.client, key, timeout_s)
    if options.write_out == "json":
        lines = iter([as_json(history, options.limit)])
    else:
        lines = text_lines(
            history, options.limit, colour=options.colour, secrets=options.show_secrets
        )
    out = unguarded(sys.stdout)  # the lines have colours, and their stored text is escaped
    out.writelines(f"{line}\n" for line in lines)
    out.flush()


def read(client: Client, key: bytes, timeout_s: float = REPLAY_S) -> History:
    """Return all changes of a key since the last compaction."""
    while True:
        oldest = _oldest_revision(client, key)
        events = client.history(key, timeout_s=timeout_s)
        try:
            at_oldest = client.entry(key, revision=oldest)
        except Compacted:
            continue  # compacted again meanwhile: the events may not reach back to `oldest`
        changes: list[Change] = []
        version = at_oldest.version - 1 if at_oldest else 0
        for event in events:
            version = 0 if event.deleted else version + 1
            previous = changes[-1].value if changes else None
            changes.append(Change(event.revision, version, event.value, previous))
        return History(key, changes[::-1], compact_revision=oldest if oldest > 1 else 0)


def _oldest_revision(client: Client, key: bytes) -> int:
    """Return the oldest revision that can be read, by bisection.

    A watch would report that revision, but stays silent if there has been no compaction.
    """
    if _is_readable(client, key, 1):
        return 1
    newest = client.get(key, count_only=True).header.revision
    return bisect_left(range(newest), True, lo=2, key=partial(_is_readable, client, key))


def _is_readable(client: Client, key: bytes, revision: int) -> bool:
    try:
        client.get(key, revision=revision, count_only=True)
    except Compacted:
        return False
    return True


def parser(environment: Mapping[str, str] = os.environ) -> FlagParser:
    parser = FlagParser(
        prog="kvstore history",
        usage="%(prog)s [options] KEY",
        description="Show how a key has changed, newest first, back to the last compaction.",
        epilog="JSON on one line and Kubernetes' objects are compared field by field. Control"
        r" characters and bytes that are not UTF-8 appear as \xNN."
        " kvstore get KEY --rev N prints a value whole and unchanged.",
    )
    parser.add_argument("key_name", metavar="KEY", help="an existing or deleted key")
    parser.add_argument(
        "-n", "--limit", type=_count, default=0, metavar="N", help="show only the last N changes"
    )
    SHOW_SECRETS(parser)
    add_flags(parser, environment)
    parser.add_argument(
        "-w",
        "--write-out",
        choices=("simple", "json"),
        default="json" if environment.get("ETCDCTL_WRITE_OUT") == "json" else "simple",
        help="json has whole values in base64, and no diffs",
    )
    return parser


def _count(text: str) -> int:
    if not (text.isascii() and text.isdigit()):
        raise argparse.ArgumentTypeError(f"{text!r} is not a number of changes (0 means all)")
    return int(text)
