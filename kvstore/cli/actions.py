"""Parses and runs the commands that talk to a cluster like etcdctl's commands.

Flags, variables (``ETCDCTL_ENDPOINTS`` ...), output and exit codes are etcdctl's, so scripts can
use either program. docs/reference/etcdctl.md lists the differences.
"""

import argparse
import contextlib
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import cached_property
from typing import Any, Final, NamedTuple

from google.protobuf.message import Message

from kvstore.api.errors import AUTH_FAILED
from kvstore.cli import field_output, output
from kvstore.cli.commands import client_name, runs_as_etcdctl
from kvstore.cli.connection import check_transport, connect, explain, settings_of
from kvstore.cli.flag_parser import FlagParser
from kvstore.cli.global_flags import add_flags
from kvstore.cli.waiting import Waiting
from kvstore.client import Client, ClientError, InvalidSetting, parse_endpoints
from kvstore.client.channels import may_get_password
from kvstore.client.endpoints import parse_endpoint, split_endpoints
from kvstore.client.settings import Settings
from kvstore.pb import rpc_pb2
from kvstore.system.console import drop_unwritten, is_closed_pipe

EXIT_ERROR: Final = 1
EXIT_BAD_CONNECTION: Final = 2
EXIT_INVALID_INPUT: Final = 3
EXIT_BAD_FEATURE: Final = 4
EXIT_INTERRUPTED: Final = 5
EXIT_BAD_ARGUMENTS: Final = 128
EXIT_CTRL_C: Final = 130

FORMATS: Final = ("simple", "json", "table", "fields")

Flag = Callable[[argparse.ArgumentParser], object]


class Failed(Exception):
    """Ends a command with an exit code. The message is empty if the cause is already printed."""

    def __init__(self, text: str, code: int = EXIT_ERROR) -> None:
        super().__init__(text)
        self.code = code


class BadArguments(Failed):
    def __init__(self, text: str) -> None:
        super().__init__(text, EXIT_BAD_ARGUMENTS)


class Invocation(contextlib.ExitStack):
    """One run of a command: its options, its operands, and its clients, which it closes."""

    def __init__(self, options: argparse.Namespace, variables: Mapping[str, str]) -> None:
        super().__init__()
        self.options = options
        self.variables = variables
        self.words: list[str] = getattr(options, "words", [])
        self._waiting = Waiting(getattr(options, "action_name", ""), options, variables)

    @cached_property
    def settings(self) -> Settings:
        return settings_of(self.options)

    @cached_property
    def client(self) -> Client:
        """The client of all endpoints. Under the name etcdctl, this waits for the cluster."""
        self.wait_for_cluster()
        return self._shared_client

    @cached_property
    def _shared_client(self) -> Client:
        return self.client_of(self.options.endpoints)

    def wait_for_cluster(self) -> None:
        """Under the name etcdctl, wait for any of the endpoints as long as it would."""
        self.check_login()
        self._waiting.until_ready(self._shared_client, self.options.endpoints)

    def check_login(self) -> None:
        """Under the name etcdctl, log in before the command begins, or fail with its exit code."""
        with failing_as(EXIT_BAD_CONNECTION, self.options.endpoints):
            self._waiting.log_in(self._shared_client)

    def client_of(self, endpoints: str) -> Client:
        """Return a new client. Call `wait_for` before its first request."""
        return self.enter_context(connect(self.settings, endpoints))

    def wait_for(self, client: Client, endpoints: str) -> None:
        """Under the name etcdctl, wait for one client's endpoints as long as it would."""
        self._waiting.log_in(client)
        self._waiting.until_ready(client, endpoints)

    def endpoints(self, *, all_members: bool) -> list[str]:
        """Return the given endpoints, or with `all_members` the advertised client URLs."""
        if not all_members:
            parse_endpoints(self.options.endpoints)  # raises if an endpoint is malformed
            return list(split_endpoints(self.options.endpoints))
        urls = [url for member in self.members for url in self._urls_of(member)]
        for url in urls:
            check_transport(self.options, url)
        return urls

    @cached_property
    def members(self) -> Sequence[rpc_pb2.Member]:
        return self.client.members()

    def may_ask(self, url: str) -> bool:
        """Return whether the login, if there is one, may go to an advertised URL."""
        given = self.settings
        return not given.user or may_get_password(
            parse_endpoint(url), parse_endpoints(given.endpoints), given.tls
        )

    def _urls_of(self, member: rpc_pb2.Member) -> list[str]:
        """Return a member's URLs that may be asked, or else a given endpoint that leads to it."""
        urls = list(filter(self.may_ask, member.clientURLs))
        if not urls and member.clientURLs and member.ID in self._given_by_member:
            return [self._given_by_member[member.ID]]
        return urls

    @cached_property
    def _given_by_member(self) -> dict[int, str]:
        given = {}
        for endpoint in self.endpoints(all_members=False):
            with contextlib.suppress(ClientError):
                given[self.client_of(endpoint).status().header.member_id] = endpoint
        return given

    def show(
        self,
        text: str | bytes,
        record: object,
        table: output.Table | None = None,
        *,
        fields: Iterable[str] | None = None,
    ) -> None:
        """Print a result in the ``--write-out`` format, or `text` if that format is unavailable.

        `record` is the value to print as JSON. A protobuf response also supplies the `fields`.
        """
        if fields is None and isinstance(record, Message):
            fields = field_output.of_response(record)
        if self.options.write_out == "json":
            text = output.as_json(record)
        elif self.options.write_out == "table" and table is not None:
            text = output.as_table(table)
        elif self.options.write_out == "fields" and fields is not None:
            text = "\n".join(fields)
        output.write(text)

    def refuse_fields(self) -> None:
        """Refuse ``-w fields`` as etcdctl does for some commands, but before they take effect."""
        if self.options.write_out == "fields":
            raise Failed("fields not supported as output format", EXIT_BAD_FEATURE)


class Action(NamedTuple):
    """A command such as "member add".

    Attributes:
        operands: the usage text. Its [brackets] and "..." determine how many are allowed.
        operand_count_error: the error for a wrong number of operands, where etcdctl's text matters.
        long_running: whether ``--command-timeout`` defaults to `global_flags.LONG_TIMEOUT`.
        formats: whether the command has ``--write-out`` and ``--hex``.
        ignores_surplus: whether etcdctl ignores operands after the last one that it expects.
    """

    run: Callable[[Invocation], None]
    operands: str
    description: str
    flags: Sequence[Flag] = ()
    operand_count_error: str = ""
    long_running: bool = False
    formats: bool = True
    ignores_surplus: bool = False

    def without_surplus(self, words: list[str]) -> list[str]:
        """Drop the operands that etcdctl would ignore, with a warning."""
        most = len(self.operands.split())
        if not self.ignores_surplus or len(words) <= most:
            return words
        wanted = self.operands or "none"
        # Do not print them: they may be the rest of a secret that has lost its quotes.
        sys.stderr.write(f"Warning: surplus arguments are ignored: this command takes {wanted}\n")
        return words[:most]

    def check(self, name: str, words: Sequence[str]) -> None:
        """Raise BadArguments for a wrong number of operands."""
        least = len(self.operands.partition("[")[0].split())
        most = len(self.operands.split())
        if len(words) < least or (len(words) > most and "..." not in self.operands):
            raise BadArguments(
                self.operand_count_error or f"{name} takes {self.operands or 'no arguments'}"
            )


def switch(*names: str, text: str) -> Flag:
    """Return a flag without a value."""
    return lambda parser: parser.add_argument(*names, action="store_true", help=text)


def option(*names: str, text: str, **keywords: Any) -> Flag:
    """Return a flag with a value. `keywords` go to `add_argument`."""
    return lambda parser: parser.add_argument(*names, help=text, **keywords)


def number(text: str, what: str, *, base: int = 10, signed: bool = True) -> int:
    """Parse an operand as a 64-bit integer. Raises BadArguments."""
    with contextlib.suppress(ValueError):
        lowest = -(2**63) if signed else 0
        if lowest <= (value := int(text.encode("ascii"), base)) < lowest + 2**64:
            return value
        raise BadArguments(f"{what} {text!r} is out of range")
    expected = "hexadecimal number" if base == 16 else "number"
    raise BadArguments(f"{what} must be a {expected}, not {text!r}")


def parser_of(
    command: str, actions: Mapping[str, Action], environment: Mapping[str, str]
) -> FlagParser:
    """Return the parser of a command, with subparsers if it has several actions."""
    if command in actions:
        return _define(FlagParser(), command, actions[command], environment)
    parser = FlagParser(prog=f"{client_name()} {command}")
    subparsers = parser.add_subparsers(required=True, metavar="COMMAND", title="commands")
    for name, action in actions.items():
        first, _, second = name.partition(" ")
        if first == command:
            summary = action.description.partition(". ")[0]
            subparser = subparsers.add_parser(second, help=summary)
            _define(subparser, name, action, environment)
    return parser


def _define(
    parser: FlagParser, name: str, action: Action, environment: Mapping[str, str]
) -> FlagParser:
    parser.prog = f"{client_name()} {name}"
    parser.description = action.description
    parser.usage = f"%(prog)s [options] {action.operands}".rstrip()
    parser.set_defaults(action_name=name)
    parser.add_argument("words", nargs="*", help=argparse.SUPPRESS)
    for add in action.flags:
        add(parser)
    shared = parser.add_argument_group("shared options")
    add_flags(shared, environment, long_running=action.long_running)
    if action.formats:
        out = environment.get("ETCDCTL_WRITE_OUT") or "simple"
        shared.add_argument("-w", "-o", "--write-out", choices=FORMATS, default=out, help="format")
        in_hex = environment.get("ETCDCTL_HEX") or False
        text = "print keys and values in hex"
        shared.add_argument("--hex", action="store_true", default=in_hex, help=text)
    return parser


def main(
    command: str, actions: Mapping[str, Action], words: Sequence[str], variables: Mapping[str, str]
) -> int:
    """Run a command with the words after it, and return the exit code."""
    options = parser_of(command, actions, variables).read(words)
    name = options.action_name
    if runs_as_etcdctl():
        options.words = actions[name].without_surplus(options.words)

    def checked(call: Invocation) -> None:
        actions[name].check(name, call.words)
        actions[name].run(call)

    return run(checked, options, variables)


def run(
    command: Callable[[Invocation], None], options: argparse.Namespace, variables: Mapping[str, str]
) -> int:
    """Run a command; report its errors as etcdctl does, and return the exit code."""
    try:
        with Invocation(options, variables) as call:
            command(call)
    except Failed as error:
        return _fail(str(error), error.code)
    except InvalidSetting as error:
        return _fail(str(error), EXIT_BAD_ARGUMENTS)
    except ClientError as error:
        code = EXIT_BAD_CONNECTION if error.details() == AUTH_FAILED.message else EXIT_ERROR
        return _fail(explain(error, options.endpoints), code)
    except UnicodeEncodeError as error:
        return _fail(f"{error.object!r} is not UTF-8", EXIT_BAD_ARGUMENTS)
    except OSError as error:
        drop_unwritten()
        text = f"{error.filename}: {error.strerror}" if error.filename else str(error)
        return 0 if is_closed_pipe(error) else _fail(text, EXIT_ERROR)
    except KeyboardInterrupt:
        output.ignore_unstarted_calls()
        return EXIT_CTRL_C
    return 0


@contextlib.contextmanager
def failing_as(code: int, endpoints: str, template: str = "{}") -> Iterator[None]:
    """Re-raise client errors with the given exit code and message template, to match etcdctl."""
    try:
        yield
    except InvalidSetting:
        raise
    except ClientError as error:
        raise Failed(template.format(explain(error, endpoints)), code) from None


def _fail(text: str, code: int) -> int:
    sys.stderr.write(text and f"Error: {text}\n")
    return code
