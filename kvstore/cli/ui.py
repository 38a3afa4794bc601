"""``kvstore ui``: serves the dashboard of `kvstore.dashboard` until Ctrl-C."""

import argparse
import asyncio
import contextlib
import os
import secrets
import socket
import sys
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

from kvstore.cli.connection import settings_of
from kvstore.cli.flag_parser import FlagParser
from kvstore.cli.global_flags import add_flags
from kvstore.cli.local import fault_socket, lookup
from kvstore.cli.local.errors import LocalError
from kvstore.client import InvalidSetting, Tls, parse_endpoints
from kvstore.client.settings import Settings
from kvstore.dashboard.app import serving
from kvstore.dashboard.catalogue import Faults
from kvstore.system import WINDOWS, needs_posix
from kvstore.system.ports import require_free
from kvstore.system.stop_signals import stop_signals

HOST: Final = "127.0.0.1"
MAX_PORT: Final = 65_535
EXIT_CTRL_C: Final = 130


def parser(environment: Mapping[str, str] = os.environ) -> FlagParser:
    parser = FlagParser(
        prog="kvstore ui",
        description="Serve a dashboard for any etcd cluster, on 127.0.0.1, until Ctrl-C.",
        epilog="Anyone with the printed address can act with your credentials.",
    )
    parser.add_argument(
        "--port", type=int, default=0, help="port to listen on (default: a free one)"
    )
    parser.add_argument(
        "--write", action="store_true", help="allow changes from the dashboard (default: read-only)"
    )
    parser.add_argument(
        "--data-dir",
        type=Path,
        metavar="DIR",
        help="data directory of a running kvstore local cluster; the dashboard shows that"
        " cluster, and can inject faults there (needs --write)",
    )
    # The descriptor of a listening socket that ``kvstore local`` has opened for us.
    parser.add_argument("--inherit", type=int, help=argparse.SUPPRESS)
    add_flags(parser, environment, channel=False)
    return parser


def _arguments(arguments: Sequence[str], environment: Mapping[str, str]) -> argparse.Namespace:
    options = (ui_parser := parser(environment)).read(arguments)
    if not 0 <= options.port <= MAX_PORT:
        ui_parser.error(f"--port must be 0 to {MAX_PORT} (set to {options.port})")
    if options.data_dir and (why := needs_posix("kvstore ui --data-dir")):
        ui_parser.exit(2, f"{why}\n")
    if options.data_dir and not options.write:
        ui_parser.error("--data-dir allows faults, so it needs --write")
    if options.data_dir and not fault_socket.socket_path(options.data_dir).is_socket():
        ui_parser.error(f"--data-dir {options.data_dir}: no kvstore local runs there")
    return options


def _use_local_cluster(options: argparse.Namespace) -> None:
    """Replace the variables' addresses by those of ``--data-dir``. Raises LocalError."""
    if (cluster := lookup.describe(options.data_dir, awaits_start=True)) is None:
        raise LocalError(f"--data-dir {options.data_dir}: no kvstore local runs there")
    if "endpoints" not in options.given:
        options.endpoints = ",".join(cluster.addresses.urls)
    ports = {each.target.rpartition(":")[2] for each in parse_endpoints(options.endpoints)}
    if ports.isdisjoint(map(str, cluster.ports)):
        raise LocalError("--endpoints names another cluster than --data-dir: omit one of them")
    for name in {"cacert", "cert", "key"} - options.given:
        setattr(options, name, cluster.tls_files.get(name, ""))


def _enter_data_dir(data_dir: Path, settings: Settings) -> tuple[Faults, Settings]:
    """Change into the data directory, whose path may be too long for a Unix socket's address."""
    # The catalogue imports the testing tools, which a dashboard without faults does not need.
    from kvstore.cli.ui_faults import faults_of

    faults = faults_of(data_dir.absolute())
    if tls := settings.tls:
        files = (path and os.path.abspath(path) for path in (tls.cacert, tls.cert, tls.key))
        settings = replace(settings, tls=Tls(*files))
    os.chdir(data_dir)
    return faults, settings


def _listen(port: int) -> socket.socket:
    try:
        require_free(HOST, port)
        return socket.create_server((HOST, port))
    except OSError as error:
        raise OSError(f"--port {port}: {os.strerror(error.errno or 0)}") from None


async def _run(options: argparse.Namespace, settings: Settings) -> None:
    faults = None
    if options.data_dir:
        faults, settings = _enter_data_dir(options.data_dir, settings)
    loop = asyncio.get_running_loop()
    stop = asyncio.Event()
    if options.inherit is None:
        listener = _listen(options.port)
        token = secrets.token_urlsafe(24)
    else:
        listener = socket.socket(fileno=options.inherit)
        token = sys.stdin.readline().strip()
        if not token:
            return
        loop.add_reader(sys.stdin, stop.set)  # the pipe closes when the parent ends
    if not WINDOWS:  # on Windows, asyncio.run cancels this task on Ctrl-C
        for number in stop_signals():
            loop.add_signal_handler(number, stop.set)
    async with serving(listener, token, settings, write=options.write, faults=faults):
        if options.inherit is None:
            mode = "can change keys" if options.write else "is read-only (--write allows changes)"
            with contextlib.suppress(BrokenPipeError):
                print(f"Dashboard: http://{HOST}:{listener.getsockname()[1]}/?token={token}")
                print(f"It {mode}. Ctrl-C stops it.", flush=True)
        await stop.wait()
        if options.inherit is not None:
            loop.remove_reader(sys.stdin)


def main(arguments: Sequence[str], environment: Mapping[str, str] = os.environ) -> int:
    options = _arguments(arguments, environment)
    try:
        if options.data_dir and options.inherit is None:
            _use_local_cluster(options)
        asyncio.run(_run(options, settings_of(options)))
    except (InvalidSetting, LocalError, OSError) as error:
        sys.stderr.write(f"kvstore ui: {error}\n")
        return 1
    except KeyboardInterrupt:
        return EXIT_CTRL_C
    return 0
