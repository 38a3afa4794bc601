"""Offers the catalogue of ``kvstore fault`` to the dashboard, and sends its requests."""

import argparse
import re
import threading
from collections.abc import Callable, Mapping
from dataclasses import asdict
from functools import partial
from pathlib import Path
from typing import Final

from kvstore.cli import fault_options
from kvstore.cli.fault_options import Option
from kvstore.cli.local import fault_socket
from kvstore.cli.raft_log.logs import Logs, local_members
from kvstore.cli.raft_log.operations import Detail
from kvstore.cluster.proxies.rpcs import rules
from kvstore.cluster.proxies.rpcs.reads import READ
from kvstore.dashboard.arguments import Json
from kvstore.dashboard.catalogue import Command, Faults, Field, Form
from kvstore.dashboard.monitor.commands import shell_word
from kvstore.nemesis.catalogue import FAULTS, METHODS
from kvstore.nemesis.kind import Requires
from kvstore.text import quantities

_LOG_ROWS: Final = 12
"""A fixed number, so that the rest of the page does not move."""
_MAX_OPERATION_CHARACTERS: Final = 200


def faults_of(data_dir: Path) -> Faults:
    """Return the faults of a directory's cluster. The process must change into that directory."""
    return Faults(
        forms={name: _form(name) for name in METHODS},
        parse=_parse,
        send=_send,
        logs=partial(_logs, Logs(local_members(data_dir), _LOG_ROWS), threading.Lock()),
        command=f"kvstore fault --data-dir={shell_word(str(data_dir))}",
    )


def _logs(logs: Logs, lock: threading.Lock, shows_keys: bool) -> Json:
    with lock:
        table = asdict(logs.table(Detail.KEYS if shows_keys else Detail.KIND, _LOG_ROWS))
    for cell in (cell for column in table["columns"] for cell in column["cells"]):
        if len(cell["text"]) > _MAX_OPERATION_CHARACTERS:
            cell["text"] = cell["text"][:_MAX_OPERATION_CHARACTERS] + "…"
    return table


def _form(name: str) -> Form:
    kind = FAULTS[name]
    fault = METHODS[name]
    return Form(
        name=name,
        summary=fault_options.summary(fault),
        description=" ".join(fault_options.description(fault).split()),
        fields=[_field(name, option) for option in fault_options.options_of(fault)],
        instant=kind.instant,
        needs_proxies=kind.requires is not Requires.NOTHING,
        on_calls=kind.requires is Requires.PROXY,
        as_root=kind.as_root,
        discards=kind.discards,
    )


def _field(fault: str, option: Option) -> Field:
    text = option.help.strip()
    if option.repeats:
        text += (
            " Separate groups with spaces."
            if _is_group(option)
            else " Separate several with commas or spaces."
        )
    text += " Give its absolute path." if option.takes_file else ""
    return Field(
        name=option.name,
        label=_label(option),
        help=text,
        default="" if option.default is None else str(option.default),
        required=option.required,
        takes_members=option.takes_members,
        choices=_choices(fault, option),
        takes_several_choices=option.name == "method",
    )


def _choices(fault: str, option: Option) -> list[str]:
    if option.name == "method":
        common = rules.WRITES | {"Range", READ}
        return [*sorted(common), *sorted(rules.METHODS - common)]
    if option.name == "error":
        return list(rules.UNKNOWN_OUTCOMES if fault == "lose-answer" else rules.ERRORS)
    return []


def _is_group(option: Option) -> bool:
    return option.metavar == "GROUP"


def _label(option: Option) -> str:
    return option.metavar.replace("_", " ").capitalize() + ("s" if option.repeats else "")


def _parse(name: str, texts: Mapping[str, str], duration: str) -> Command:
    """Convert a form's texts as ``kvstore fault`` converts its arguments. Raises ValueError."""
    options = fault_options.options_of(METHODS[name])
    # An ignored field could widen the fault: without its prefix, expire-lease hits all leases.
    if unknown := texts.keys() - {option.name for option in options}:
        known = ", ".join(option.name for option in options) or "none"
        raise ValueError(f"{name} has no parameter {min(unknown)!r}. It has {known}.")
    values = argparse.Namespace()
    positionals: list[str] = []
    flags: list[str] = []
    for option in options:
        words = _words(option, texts.get(option.name, ""))
        parsed = [_convert(_label(option), option.parse, word) for word in words]
        single = parsed[0] if parsed else option.default
        setattr(values, option.name, parsed if option.repeats else single)
        if option.flag:
            flags += [f"{option.flag}={word}" for word in words]
        else:
            positionals += words
    for_s = None
    if duration:
        if FAULTS[name].instant:
            raise ValueError(f"{name} is over at once, so it takes no duration.")
        for_s = _convert("Duration", quantities.seconds, duration)
        flags.append(f"--for={duration}")
    looks_like_flag = any(word.startswith("-") for word in positionals)  # a negative lease id
    words = [*flags, "--", *positionals] if looks_like_flag else [*positionals, *flags]
    arguments, keywords = fault_options.bind(METHODS[name], values)
    return Command(name, words, arguments, keywords, for_s)


def _words(option: Option, text: str) -> list[str]:
    label = _label(option)
    words = _split(option, text)
    if option.required and not words:
        raise ValueError(f"{label}: this cannot be empty.")
    if "\0" in text:
        raise ValueError(f"{label}: a command cannot contain a null byte.")
    if option.takes_file and not all(Path(word).is_absolute() for word in words):
        raise ValueError(f"{label}: give an absolute path, as the page has no working directory.")
    return words


def _split(option: Option, text: str) -> list[str]:
    if not option.repeats:
        return [text] if text else []
    if _is_group(option):  # a comma joins members, even with a space after it
        return re.sub(r"\s*,\s*", ",", text).split()
    return text.replace(",", " ").split()


def _convert[T](label: str, parse: Callable[[str], T], word: str) -> T:
    try:
        return parse(word)
    except (argparse.ArgumentTypeError, OSError) as error:
        raise ValueError(f"{label}: {error}.") from None
    except ValueError:  # only `int` and `float` raise this
        number = "a whole number" if parse is int else "a number"
        raise ValueError(f"{label}: {word!r} is not {number}.") from None


def _send(command: Command, root_password: str) -> tuple[str, str]:
    request = fault_socket.Request(
        command.name, command.arguments, command.keywords, command.for_s, root_password
    )
    try:
        with fault_socket.connect(Path()) as connection:
            response = fault_socket.send_request(connection, request)
    except OSError as error:
        return "", f"kvstore local does not answer: {error.strerror or error}"
    return response.output, response.error
