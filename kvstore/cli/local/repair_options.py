"""The options that ``kvstore fault repair`` and ``kvstore local --repair`` share."""

import argparse
import getpass
import os
from collections.abc import Sequence
from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class RepairOptions:
    """The user's input to a repair, a reset or a restore.

    Attributes:
        is_login_explicit: the login is from a flag. A variable may be meant for another program.
        gone: the names of added members that will never run again.
        is_agreed: the user accepts any loss, and need not be asked.
    """

    user: str = ""
    password: str = ""
    is_login_explicit: bool = False
    gone: Sequence[str] = ()
    is_agreed: bool = False


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--user",
        default="",
        help="NAME or NAME:PASSWORD with the role root, for a repair or reset (ETCDCTL_USER)",
    )
    parser.add_argument("--password", default="", help="that user's password (ETCDCTL_PASSWORD)")
    parser.add_argument(
        "--gone",
        type=lambda text: [name.strip() for name in text.split(",")],
        action="extend",
        default=[],
        metavar="NAMES",
        help="added members that will never run again, so that a repair may go on without them",
    )
    parser.add_argument(
        "--yes",
        action="store_true",
        help="discard data or drop added members without asking",
    )


def from_arguments(options: argparse.Namespace) -> RepairOptions:
    """Read the options and etcdctl's variables. Raises EOFError if a prompt gets no password."""
    user, colon, password = (options.user or os.environ.get("ETCDCTL_USER", "")).partition(":")
    if options.password or not colon:
        password = options.password or os.environ.get("ETCDCTL_PASSWORD", "")
    if options.user and not colon and not password:
        password = getpass.getpass()
    return RepairOptions(user, password, bool(options.user), options.gone, options.yes)
