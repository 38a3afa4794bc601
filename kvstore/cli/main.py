"""The ``kvstore`` command: selects the subcommand.

``server`` parses its own command line, in Go's flag syntax. So this module selects by the first
word, without argparse, which only our own subcommands use.
"""

import atexit
import gc
import os
import sys
from collections.abc import Mapping, Sequence
from contextlib import nullcontext
from functools import partial
from typing import Final

from kvstore.api.version import VERSION, tool_version_lines, version_lines
from kvstore.cli import signals, terminal
from kvstore.cli.commands import (
    COMMANDS,
    IN_ETCDCTL,
    NOT_HERE,
    NOT_ON_WINDOWS,
    ONLY_IN_ETCDCTL,
    SYNONYMS,
    program_name,
    runs_as_etcdctl,
    usage,
)
from kvstore.system import WINDOWS, needs_posix
from kvstore.system.console import print_text
from kvstore.system.process_title import hide_passwords
from kvstore.text.connection_flags import unknown_variables
from kvstore.text.spelling import did_you_mean, meant

GC_OBJECTS: Final = 150_000
"""The garbage collector's threshold, set above what startup allocates. With the default of 700,
collections take a fifth of the startup time."""

EXIT_USAGE: Final = 2
_JEPSEN: Final = ("-P", "-m", "jepsen")  # -P: modules in the working directory must not hide ours


def collect_rarely() -> None:
    """Keep the garbage collector out of a command's start and exit."""
    gc.set_threshold(GC_OBJECTS)
    atexit.register(gc.freeze)  # or the exit would search all modules for cycles


def _is_server_flag(word: str) -> bool:
    name = word.lstrip("-").partition("=")[0]
    if not word.startswith("-") or name in ("debug", "h", "help", "v", "version"):
        return False
    from kvstore.server.flags.table import BY_NAME, REMOVED_BY_NAME

    return name in BY_NAME or name in REMOVED_BY_NAME


def _takes_value_in_server(word: str) -> bool:
    from kvstore.server.flags.table import BY_NAME, Kind

    flag = BY_NAME.get(word.lstrip("-"))
    return flag is not None and flag.kind is not Kind.BOOL


def _command_first(words: list[str]) -> list[str]:
    """Move the command to the front, since etcdctl allows ``--endpoints=... compact``."""
    if not words or words[0] in COMMANDS:
        return words
    from kvstore.cli.flag_parser import command_first, operand_positions

    # Scripts written for etcd pass only flags, so assume "server" unless a command follows them.
    as_server = ["server", *words] if _is_server_flag(words[0]) else []
    if as_server and not [*operand_positions(words, _takes_value_in_server)]:
        return as_server
    ours = [name for name, command in COMMANDS.items() if command.connects]
    return command_first(words, IN_ETCDCTL, ours) or as_server or words


def _suggested_command(word: str) -> str:
    similar = meant(word, [*sorted(COMMANDS), *SYNONYMS, *ONLY_IN_ETCDCTL])
    return f"etcdctl {similar}" if similar in ONLY_IN_ETCDCTL else SYNONYMS.get(similar, similar)


def _unknown_command(words: Sequence[str]) -> str:
    """Return the error for words that name no command, with a suggestion if there is one."""
    if not words or not words[0]:
        return "no command given"
    if not words[0].startswith("-"):
        return f'unknown command "{words[0]}"{did_you_mean(_suggested_command(words[0]))}'
    from kvstore.cli.flag_parser import operand_positions
    from kvstore.server.flags.table import BY_NAME

    if flag := meant(words[0].partition("=")[0], [*BY_NAME, "help", "version"]):
        return f'unknown command "{words[0]}"{did_you_mean(f"--{flag}")}'
    for word in (words[at] for at in operand_positions(words)):
        if word not in COMMANDS and (similar := _suggested_command(word)):
            return f'unknown command "{word}"{did_you_mean(similar)}'
    return f'expected a command before "{words[0]}"'


def _run(name: str, words: list[str], environment: Mapping[str, str]) -> int:
    command = COMMANDS[name]
    api = environment.get("ETCDCTL_API") or "3"
    if api != "3" and command.connects and name in IN_ETCDCTL:
        sys.stderr.write(f"Warning: ETCDCTL_API={api} is ignored: this is version 3\n")
    if command.connects:
        sys.stderr.writelines(f"Warning: {text}\n" for text in unknown_variables(environment))
    # These two write members' logs, which are escaped already, from several threads.
    with nullcontext() if name in ("server", "local") else terminal.guarding():
        return _run_module(name, words, environment)


def _run_module(name: str, words: list[str], environment: Mapping[str, str]) -> int:
    command = COMMANDS[name]
    module = command.load()
    if not hasattr(module, "ACTIONS"):
        return int(module.main(words, environment) if command.connects else module.main(words))
    from kvstore.cli import actions

    return actions.main(name, module.ACTIONS, words, environment)


def asks_for_help(words: Sequence[str]) -> bool:
    """Return whether ``--help`` is among the words before ``--``."""
    own = words[: words.index("--")] if "--" in words else words
    return "--help" in own or "-h" in own


def _help_or_refusal(name: str, words: list[str], environment: Mapping[str, str]) -> int:
    """Print the help or an error for a command that Windows cannot run."""
    if not asks_for_help(words):
        sys.stderr.write(needs_posix(f"kvstore {name}") + "\n")
        return EXIT_USAGE
    if name == "chaos":
        import subprocess

        return subprocess.call([sys.executable, *_JEPSEN, name, "--help"])
    # Pass the server only --help, which it could otherwise parse as a preceding flag's value.
    return _run(name, ["--help"] if name == "server" else words, environment)


def main(
    arguments: Sequence[str] | None = None, environment: Mapping[str, str] = os.environ
) -> int:
    if arguments is None:  # run as a program, not called as a function
        collect_rarely()
    words = list(sys.argv[1:] if arguments is None else arguments)
    if arguments is not None:
        return _dispatch(_command_first(words), environment, as_program=False)
    run = partial(_dispatch, environment=environment, as_program=True)
    if program_name() == "etcd":
        hide_passwords(name="etcd")  # launchers find their server with pidof or pgrep -f ^etcd
        return run(["server", *words])
    hide_passwords()
    if runs_as_etcdctl():
        from kvstore.cli import etcdctl

        return etcdctl.main(words, run)
    words = _command_first(words)
    if program_name() == "etcdutl" and words[:1] == ["version"]:
        print_text(tool_version_lines("etcdutl", VERSION))  # `snapshot status` has its output
        return 0
    return run(words)


def _dispatch(words: list[str], environment: Mapping[str, str], *, as_program: bool) -> int:
    """Run the command that is the first word. Only a program handles signals."""
    if words[:1] == ["help"] and words[1:2] not in ([], ["help"]):
        words = _command_first([*words[1:], "--help"])
    command, rest = (words[0], words[1:]) if words else ("", [])
    if command == "server" and rest and rest[0] in NOT_HERE:
        command = rest[0]
    if WINDOWS and command in NOT_ON_WINDOWS:
        return _help_or_refusal(command, rest, environment)
    if command in COMMANDS and COMMANDS[command].module:
        if not as_program:
            return _run(command, rest, environment)
        run_with_signals = signals.run_server if command == "server" else signals.run_command
        return run_with_signals(lambda: _run(command, rest, environment))
    if command == "chaos":
        # Use exec rather than import, because kvstore must not depend on jepsen.
        signals.hold()
        os.execv(sys.executable, [sys.executable, *_JEPSEN, *words])
    if command in ("version", "--version", "-version") or words == ["-v"]:
        print_text(version_lines())
        return 0
    if command in ("help", "-h", "--help"):
        print_text(usage())
        return 0
    if command in NOT_HERE:
        sys.stderr.write(f"kvstore: {command} is not part of this program: {NOT_HERE[command]}\n")
        return EXIT_USAGE
    if command in ONLY_IN_ETCDCTL:
        sys.stderr.write(f"kvstore: use etcdctl for {command}; it works with this server\n")
        return EXIT_USAGE
    sys.stderr.write(f"kvstore: {_unknown_command(words)}\n{usage()}")
    return EXIT_USAGE
