"""Reads ``kvstore.toml``, which holds a project's options of ``kvstore local``.

The file comes with a repository, so it is not trusted like a command line. It names no program, no
address, and no file outside of its project.
"""

import tomllib
from argparse import ArgumentTypeError
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from kvstore.cli.local.errors import LocalError
from kvstore.cli.local.member_flags import parse_flags
from kvstore.cluster.base_port import MAX_PORT
from kvstore.cluster.kubernetes.nodes import MAX_NODES
from kvstore.cluster.processes.environment import is_tuning
from kvstore.server.flags.sources import parse_command_line
from kvstore.text.spelling import did_you_mean, meant
from kvstore.text.words import printable

MAX_SIZE: Final = 9
"""Most members of a local cluster. More would only slow the machine, with no practical gain."""
RANGES: Final = {
    "size": (1, MAX_SIZE),
    "base-port": (0, MAX_PORT - 1),
    "ui-port": (0, MAX_PORT),
    "nodes": (0, MAX_NODES),
}
SWITCHES: Final = ("tls", "faults", "kubernetes", "logs", "no-ui")
KEYS: Final = (*RANGES, *SWITCHES, "flags", "users", "import")


def parse_user(text: str) -> tuple[str, str]:
    """Split NAME:PASSWORD. Raises ArgumentTypeError, which never shows the password."""
    name, _, password = text.partition(":")
    if not name or not password:
        raise ArgumentTypeError("expected NAME:PASSWORD")
    return name, password


def read(path: Path) -> dict[str, Any]:
    """Return the options, named and typed as the parser has them. Raises LocalError, OSError."""
    try:
        text = path.read_text(encoding="utf-8-sig")
        table = tomllib.loads(text)
    except UnicodeDecodeError as error:
        line = error.object.count(b"\n", 0, error.start) + 1
        raise LocalError(f"{path}: line {line}: this is not UTF-8, which TOML requires") from None
    except tomllib.TOMLDecodeError as error:
        raise LocalError(f"{path}: line {error.lineno}: this is not TOML ({error.msg})") from None
    except (RecursionError, ValueError) as error:  # too deep, or a number of too many digits
        raise LocalError(f"{path}: {error}") from None
    options = {}
    for key, value in table.items():
        try:
            options[key.replace("-", "_")] = _option(key, value, path.parent)
        except ArgumentTypeError as error:
            why = printable(f"{key}: {error}")
            raise LocalError(f"{path}: line {_line_of(key, text)}: {why}") from None
    return options


def _option(key: str, value: object, project: Path) -> object:
    if key not in KEYS:
        advice = did_you_mean(meant(key, KEYS)) or f"; it takes {', '.join(KEYS)}"
        raise ArgumentTypeError(f"the file takes no such key{advice}")
    if key in RANGES:
        least, most = RANGES[key]
        if type(value) is not int or not least <= value <= most:
            raise ArgumentTypeError(f"expected a number from {least} to {most}, not {value!r}")
    elif key in SWITCHES:
        if not isinstance(value, bool):
            raise ArgumentTypeError(f"expected true or false, not {value!r}")
    elif key == "import":
        return _inside(project, value)
    elif key == "users":
        return [parse_user(text) for text in _texts(value, '["app:PASSWORD"]')]
    else:
        return _tuning_flags(" ".join(_texts(value, '["--max-txn-ops=200"]')))
    return value


def _texts(value: object, example: str) -> list[str]:
    values: list[Any] = value if isinstance(value, list) else [value]
    if not all(isinstance(each, str) for each in values):
        raise ArgumentTypeError(f"expected a list of strings, such as {example}")
    return values


def _inside(project: Path, name: object) -> Path:
    if not isinstance(name, str) or not name or "\0" in name:
        raise ArgumentTypeError('expected the name of one file, such as "keys.yaml"')
    if not (project / name).resolve().is_relative_to(project.resolve()):
        raise ArgumentTypeError(f"{name} is outside of the project, so only --import may name it")
    return project / name


def _tuning_flags(text: str) -> list[str]:
    words = parse_flags(text)
    for name in parse_command_line(words).values:
        if not is_tuning(name.upper().replace("-", "_")):
            raise ArgumentTypeError(
                f"the file takes only flags that tune a member, so pass --{name} with --flags"
            )
    return words


def _line_of(key: str, text: str) -> int:
    """Return the line on which a key begins. tomllib has no positions, so parse ever more lines."""
    lines = text.split("\n")
    without_key = 0
    for count in range(1, len(lines) + 1):
        with suppress(tomllib.TOMLDecodeError):
            if key in tomllib.loads("\n".join(lines[:count])):
                break
            without_key = count
    return without_key + 1
