"""``kvstore export`` and ``kvstore import``."""

import contextlib
import sys
from collections.abc import Callable, Iterator
from typing import Final

from kvstore.cli import output
from kvstore.cli.actions import EXIT_INVALID_INPUT, Action, Failed, Invocation, option, switch
from kvstore.cli.meter import progress_on
from kvstore.client import Compacted, NoSpace
from kvstore.system.console import encode_word, is_closed_pipe
from kvstore.text.words import count
from kvstore.transfer.export_file import write_lines
from kvstore.transfer.importer import Conflict, Importer
from kvstore.transfer.records import ENCODINGS, BadFile, line_of, read_records

_EXIT_CLOSED_PIPE: Final = 141
"""The exit code that shells report after a broken pipe: 128 + SIGPIPE."""


def _export(call: Invocation) -> None:
    prefix = encode_word("".join(call.words))
    total = 0
    revision = max(call.options.rev, 0)  # as with `get`, 0 or less means the newest revision

    def lines(progress: Callable[[str, int, int], None]) -> Iterator[bytes]:
        nonlocal revision, total
        counted = call.client.get(prefix, prefix=True, count_only=True, revision=revision)
        revision = revision or counted.header.revision
        total = counted.count
        try:
            for done, entry in enumerate(call.client.scan(prefix, revision=revision), 1):
                yield line_of(entry)
                progress("Exporting", done, total)
        except Compacted:
            text = f"revision {revision} was compacted during the export, so that is incomplete"
            raise Failed(text) from None

    with progress_on(None if sys.stdout.isatty() else sys.stderr, "keys") as progress:
        try:
            write_lines(lines(progress), sys.stdout.buffer)
        except OSError as error:
            if not is_closed_pipe(error):
                raise
            raise Failed("", _EXIT_CLOSED_PIPE) from None
    sys.stderr.write(f"Exported {count(total, 'key')} at revision {revision}.\n")


def _import(call: Invocation) -> None:
    [name] = call.words
    options = call.options
    file = sys.stdin.buffer if name == "-" else call.enter_context(open(name, "rb"))  # noqa: SIM115
    progress = call.enter_context(contextlib.ExitStack())
    report = progress.enter_context(progress_on(sys.stderr, "keys"))
    importer = call.enter_context(contextlib.closing(Importer(report)))
    try:
        records = read_records(file, allow_empty=options.allow_empty, encoding=options.encoding)
        importer.read(records, leased=options.leased)
        importer.compare(call.client)
        if not options.empty_values:
            importer.require_values()
        if importer.different and not options.overwrite:
            raise Conflict(importer.conflicts())
        if not options.dry_run:
            importer.write(call.client, overwrite=options.overwrite)
    except BadFile as error:
        raise Failed(f"{name}: {error}\nNothing was written.", EXIT_INVALID_INPUT) from None
    except NoSpace as error:
        advice = "kvstore status says how to free space; the keys may need a larger quota."
        raise Failed(f"{error.details()}\n{advice}") from None
    except Conflict as error:
        nothing = "" if importer.written else " Nothing was written."
        raise Failed(f"{error}; pass --overwrite to replace such values.{nothing}") from None
    finally:
        progress.close()
        if 0 < importer.written < importer.new + importer.different:
            written = count(importer.written, "key")
            sys.stderr.write(f"{written} written so far. The same command does the rest.\n")
    verb = "Would import" if options.dry_run else "Imported"
    counts = (
        f"{importer.new:,} new, {importer.different:,} overwritten, {importer.equal:,} unchanged"
    )
    output.write(f"{verb} {count(importer.total, 'key')}: {counts}.")
    if importer.leased:
        left_out = count(importer.leased, "key")
        output.write(f"Left out {left_out} with a lease; --leased imports such keys without it.")


ACTIONS: Final = {
    "export": Action(
        _export,
        "[PREFIX]",
        "Print keys and values as JSON lines, all at one revision.",
        (
            option("--rev", type=int, default=0, text="revision to export (default: the latest)"),
            switch("--prefix", text="ignored, because the argument is always a prefix"),
        ),
        formats=False,
    ),
    "import": Action(
        _import,
        "FILE",
        "Import keys from a YAML or JSON mapping, or from the output of kvstore export or etcdctl"
        " get -w json. The whole file is checked before any key is written. If FILE is -, read"
        " standard input.",
        (
            switch("--dry-run", text="report what would change, but write nothing"),
            switch(
                "--overwrite", text="overwrite existing keys whose values differ from the file's"
            ),
            switch(
                "--leased", text="also import keys that had a lease; the imported keys never expire"
            ),
            option(
                "--encoding",
                choices=ENCODINGS,
                text="what the fields key and value hold; required for etcdctl's records, which"
                " have base64 until you decode them",
            ),
            switch("--allow-empty", text="accept an empty file"),
            switch(
                "--empty-values",
                text="accept etcdctl output whose values are all empty; by default it is refused,"
                " because it looks like --keys-only output",
            ),
        ),
        formats=False,
    ),
}
