"""``kvstore put | get | del | watch``: etcdctl's commands for keys.

Flags, variables (``ETCDCTL_ENDPOINTS`` ...), output, exit codes and error texts are etcdctl's, so
scripts can use either program. Three differences help people: a flag overrides its variable instead
of ending the command, ``--count-only`` prints the count, and a write of unknown outcome is reported
as such. Invalid flags exit with 2, as in all commands of this program.
"""

from __future__ import annotations

import argparse
import os
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Final

import grpc
from google.protobuf.message import Message

from kvstore.cli.connection import add_flags, connect
from kvstore.cli.key_output import as_json, as_text
from kvstore.cli.parser import Parser
from kvstore.client import Client, InvalidSetting, OutcomeUnknown, never_sent, prefix_end
from kvstore.monitor.silence import explain_silence

EXIT_ERROR: Final = 1
EXIT_INTERRUPTED: Final = 5
EXIT_BAD_ARGUMENTS: Final = 128
EXIT_CTRL_C: Final = 130

_SORT: Final = {"KEY": 0, "VERSION": 1, "CREATE": 2, "MODIFY": 3, "VALUE": 4}
_ORDER: Final = {"": 0, "ASCEND": 1, "DESCEND": 2}
_COMPACTED: Final = "etcdserver: mvcc: required revision has been compacted"
FROM_KEY: Final = b"\0"
"""As a key: the first one. As range_end: all keys from the key on."""


class BadArguments(Exception):
    """The arguments do not make a valid request; the text is etcdctl's."""


class WatchCanceled(Exception):
    """The server ended the watch; the text says why."""


def main(words: Sequence[str], environment: Mapping[str, str] = os.environ) -> int:
    """Run the command named by the first of `words`; return the exit code."""
    end = words.index("--") if "--" in words else len(words)
    options = _parser(words[0], environment).parse_intermixed_args(words[1:end])
    options.words += words[end + 1 :]
    return run_connected(_print_responses, options)


def _print_responses(client: Client, options: argparse.Namespace) -> None:
    for response in options.run(client, options):
        json = options.write_out == "json"
        sys.stdout.buffer.write(as_json(response) if json else as_text(response, options))
        sys.stdout.buffer.flush()


def run_connected(
    command: Callable[[Client, argparse.Namespace], None], options: argparse.Namespace
) -> int:
    """Run `command` with a client; report its errors as etcdctl does, and return the exit code."""
    try:
        with connect(options) as client:
            command(client, options)
    except BadArguments as error:
        return _fail(str(error), EXIT_BAD_ARGUMENTS)
    except WatchCanceled as error:
        sys.stderr.write(f"watch was canceled ({error})\n")
        return _fail("watch is canceled by the server", EXIT_INTERRUPTED)
    except InvalidSetting as error:
        return _fail(str(error), EXIT_BAD_ARGUMENTS)
    except grpc.RpcError as error:
        return _fail(_explain(error, options), EXIT_ERROR)
    except BrokenPipeError:
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())  # for the flush at exit
    except OSError as error:
        return _fail(str(error), EXIT_ERROR)
    except KeyboardInterrupt:
        return EXIT_CTRL_C
    return 0


def _fail(text: str, code: int) -> int:
    sys.stderr.write(f"Error: {text}\n")
    return code


def _explain(error: grpc.RpcError, options: argparse.Namespace) -> str:
    details = str(error.details())
    if never_sent(error):
        reason = explain_silence(error)
        return f"context deadline exceeded: no connection to {options.endpoints} ({reason})"
    if error.code() is grpc.StatusCode.DEADLINE_EXCEEDED:
        details = "context deadline exceeded"
    if isinstance(error, OutcomeUnknown):
        details += "\nThe write may have taken effect all the same: check before you repeat it."
    return details


def _put(client: Client, options: argparse.Namespace) -> Iterator[Message]:
    words = options.words
    if options.ignore_value and len(words) != 1:
        raise BadArguments("put command needs only 1 argument when 'ignore-value' is set")
    if len(words) not in (1, 2):
        raise BadArguments("put command needs 1 argument and input from stdin or 2 arguments")
    value = os.fsencode(words[1]) if len(words) == 2 else b""
    if len(words) == 1 and not options.ignore_value:
        value = sys.stdin.buffer.read()
        if not value:
            raise BadArguments("put command needs 1 argument and input from stdin or 2 arguments")
    yield client.put(
        os.fsencode(words[0]),
        value,
        lease=options.lease,
        prev_kv=options.prev_kv,
        ignore_value=options.ignore_value,
        ignore_lease=options.ignore_lease,
    )


def _get(client: Client, options: argparse.Namespace) -> Iterator[Message]:
    yield client.get(
        **_range(options),
        revision=options.rev,
        limit=options.limit,
        keys_only=options.keys_only,
        count_only=options.count_only,
        serializable=options.consistency == "s",
        sort_target=_SORT[options.sort_by],
        sort_order=_ORDER[options.order],
    )


def _delete(client: Client, options: argparse.Namespace) -> Iterator[Message]:
    yield client.delete(**_range(options), prev_kv=options.prev_kv)


def _watch(client: Client, options: argparse.Namespace) -> Iterator[Message]:
    for response in client.watch(
        **_range(options),
        start_revision=options.rev,
        prev_kv=options.prev_kv,
        progress_notify=options.progress_notify,
    ):
        if not response.created or response.canceled:
            yield response
        if response.canceled:
            raise WatchCanceled(response.cancel_reason or _COMPACTED)


def _range(options: argparse.Namespace) -> dict[str, Any]:
    """Return the fields ``key`` and ``range_end``."""
    words = [os.fsencode(word) for word in options.words]
    if options.prefix and options.from_key:
        raise BadArguments("`--prefix` and `--from-key` cannot be set at the same time, choose one")
    if len(words) not in (1, 2):
        raise BadArguments(
            f"{options.command} command needs one argument as key and an optional argument as "
            "range_end"
        )
    if not (options.prefix or options.from_key):
        return {"key": words[0], "range_end": words[1] if len(words) == 2 else b""}
    if len(words) == 2:
        raise BadArguments(
            "too many arguments, only accept one argument when `--prefix` or `--from-key` is set"
        )
    end = prefix_end(words[0]) if options.prefix else FROM_KEY
    return {"key": words[0] or FROM_KEY, "range_end": end}


def _parser(command: str, environment: Mapping[str, str]) -> argparse.ArgumentParser:
    run, arguments, description = COMMANDS[command]
    parser = Parser(
        prog=f"kvstore {command}",
        usage=f"kvstore {command} [options] {arguments}",
        description=description,
        allow_abbrev=False,
    )
    parser.set_defaults(run=run, command=command)
    parser.add_argument("words", nargs="*", help=argparse.SUPPRESS)
    if command == "put":
        parser.add_argument("--lease", type=_hexadecimal, default=0, help="lease id, hexadecimal")
        _flag(parser, "--ignore-value", "keep the key's current value")
        _flag(parser, "--ignore-lease", "keep the key's current lease")
    else:
        _flag(parser, "--prefix", "all keys that start with KEY")
        _flag(parser, "--from-key", "all keys from KEY on")
    if command == "get":
        parser.add_argument("--limit", type=int, default=0, help="print at most this many keys")
        parser.add_argument("--consistency", choices=("l", "s"), default="l", help="s: maybe stale")
        parser.add_argument("--sort-by", type=str.upper, choices=tuple(_SORT), default="KEY")
        parser.add_argument("--order", type=str.upper, choices=tuple(_ORDER), default="")
        _flag(parser, "--keys-only", "do not print values")
        _flag(parser, "--count-only", "print only the number of keys")
        _flag(parser, "--print-value-only", "do not print keys")
    else:
        _flag(parser, "--prev-kv", "also print the previous key and value")
    if command in ("get", "watch"):
        parser.add_argument("--rev", type=int, default=0, help="revision to read, or to watch from")
    if command == "watch":
        _flag(parser, "--progress-notify", "print the revision from time to time")
    _flag(parser, "--hex", "print keys and values as hexadecimal numbers")
    add_flags(parser, environment)
    out = environment.get("ETCDCTL_WRITE_OUT", "simple")
    parser.add_argument("-w", "-o", "--write-out", choices=("simple", "json"), default=out)
    return parser


def _flag(parser: argparse.ArgumentParser, name: str, text: str) -> None:
    parser.add_argument(name, action="store_true", help=text)


def _hexadecimal(text: str) -> int:
    return int(text, 16)


COMMANDS: Final = {
    "put": (_put, "KEY [VALUE]", "Write a key. Without VALUE, it is read from standard input."),
    "get": (_get, "KEY [RANGE_END]", "Read a key, or all keys up to RANGE_END."),
    "del": (_delete, "KEY [RANGE_END]", "Delete a key, or all keys up to RANGE_END."),
    "watch": (_watch, "KEY [RANGE_END]", "Print all changes of a key or range until Ctrl-C."),
}
"""Name → (function, arguments, description)."""
