"""Finds the running cluster that a command means, and asks or stops it.

For all but ``--stop``, the order is ``--data-dir``, then `DIRECTORY_VARIABLE`, then the default
directories of the working directory and of its parents. The first two have no fallback: once a
job's own cluster has ended, its commands must not reach another one.

``eval "$(kvstore local --env)"`` leaves the variable in a shell that may move on to another
*project*: a folder with `PROJECT_FILE` or a default data directory, and all below it. There it is
refused.
"""

import argparse
import os
import shlex
import signal
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import chain, pairwise
from pathlib import Path
from typing import Final

from kvstore.cli.local.description import DIRECTORY_VARIABLE, Description, Phase
from kvstore.cli.local.errors import LocalError, NoCluster
from kvstore.cli.local.fault_socket import (
    GREETING_S,
    NO_RESPONSE,
    Request,
    Response,
    connect,
    listener_pid,
    send_request,
)
from kvstore.cli.local.options_file import is_locked, stored_flags

PROJECT_FILE: Final = "kvstore.toml"
DEFAULT_ROOT: Final = Path(".kvstore")
DEFAULT_DATA_DIR: Final = DEFAULT_ROOT / "local"
DEFAULT_TLS_DIR: Final = DEFAULT_ROOT / "tls"
"""The default directory with ``--tls``, separate because a cluster cannot switch to or from TLS."""
DEFAULT_EPHEMERAL_DIR: Final = DEFAULT_ROOT / "ephemeral"
"""The directory of ``--detach --ephemeral``. A later ``--stop`` could not find a temporary one."""
DEFAULTS: Final = (DEFAULT_DATA_DIR, DEFAULT_TLS_DIR, DEFAULT_EPHEMERAL_DIR)
SILENCE_S: Final = 30.0
"""How long a run may hold its directory without a socket, as it does at its start and its end."""
PHASE_S: Final = 300.0
"""How long to wait for the start or the stop of another run. Kubernetes alone may take 180 s."""
POLL_S: Final = 0.05


def default_directories(defaults: Sequence[Path] = DEFAULTS) -> Iterator[list[Path]]:
    """Yield the default data directories of this folder, and then those of each parent.

    A folder with `PROJECT_FILE` is the last, because it has its own cluster.
    """
    yield list(defaults)
    for folder, parent in pairwise([Path.cwd(), *Path.cwd().parents]):
        if _has_project_file(folder):
            return
        # In a shared parent such as /tmp, another user's socket must not get root's password.
        yield [parent / default for default in defaults if _is_own(parent / default)]


def defaults_for(options: argparse.Namespace) -> Sequence[Path]:
    """Return the default directories that the options of a start leave possible."""
    if options.ephemeral:
        return [DEFAULT_EPHEMERAL_DIR]
    return [DEFAULT_TLS_DIR] if options.tls or options.kubernetes else DEFAULTS


def project_folder() -> Path:
    """Return the folder whose cluster a start means: that of `PROJECT_FILE`, or else this one."""
    with suppress(FileNotFoundError):  # the working directory was removed
        project = _project_of(Path.cwd())
        if project and project != Path.cwd() and _has_project_file(project):
            return project
    return Path()


def _has_project_file(folder: Path) -> bool:
    """Ignore a stranger's file in a shared parent. In CI, all of a clone may be another user's."""
    with suppress(OSError):
        return (folder / PROJECT_FILE).stat().st_uid in (os.geteuid(), Path().stat().st_uid)
    return False


def cluster_to_change(defaults: Sequence[Path]) -> Path | None:
    """Return the directory that a reset or restore means; None for the one that a start would use.

    Unlike `find_cluster`, it never leaves the project. Raises LocalError.
    """
    project = project_folder()
    own = [project / default for default in defaults]
    if (named := named_directory(None)) is None:
        return only_running(own)
    if named.resolve() in [(project / each).resolve() for each in DEFAULTS] and stored_flags(named):
        is_meant = named.resolve() in [path.resolve() for path in own]  # or --tls means the other
        return named if is_meant else only_running(own)
    home = _home_of(named).resolve()
    if not Path.cwd().is_relative_to(_project_of(home) or home):
        raise _of_another_project(named, Path.cwd())
    return find_cluster(None)


def _is_own(path: Path) -> bool:
    try:
        return path.stat().st_uid == os.geteuid()
    except OSError:
        return False


def named_directory(given: Path | None) -> Path | None:
    """Return the directory that ``--data-dir`` or the environment names, if any."""
    variable = os.environ.get(DIRECTORY_VARIABLE)
    return given or (Path(variable) if variable else None)


def find_cluster(given: Path | None, defaults: Sequence[Path] = DEFAULTS) -> Path:
    """Return the data directory of the running cluster. Raises NoCluster, LocalError."""
    named = named_directory(given)
    for candidates in [[named]] if named else default_directories(defaults):
        if running := only_running(candidates):
            if named and not given:
                _require_same_project(named)
            return running
    start = _advise_start([[named]] if named else default_directories(defaults))
    if named and not given:
        raise NoCluster(
            f"no cluster runs in {named}, which {DIRECTORY_VARIABLE} names. {start}. To reach a"
            " cluster in another directory, unset that variable"
        )
    searched = given or f"{DEFAULT_ROOT} of {Path.cwd()} or its parents"
    raise NoCluster(
        f"no cluster runs in {searched}. {start}. To reach a cluster in another directory, pass the"
        " --data-dir that its start printed"
    )


def _advise_start(groups: Iterable[Sequence[Path]]) -> str:
    """Name the command that starts the nearest stopped cluster."""
    for path in chain.from_iterable(groups):
        if flags := stored_flags(path):
            return f"To start the stopped one, run `kvstore local {flags}`"
    return "To start a new one, run `kvstore local`"


def _require_same_project(named: Path) -> None:
    """Raise LocalError if the working directory is in another project than a cluster."""
    try:
        here = _project_of(Path.cwd())
    except FileNotFoundError:  # the working directory was removed
        return
    if here is None or here == _project_of(_home_of(named)):
        return
    raise _of_another_project(named, here)


def _of_another_project(named: Path, here: Path) -> LocalError:
    return LocalError(
        f"{DIRECTORY_VARIABLE} names a cluster of another project than {here}, so nothing has"
        f" changed. To use this project's cluster, run unset {DIRECTORY_VARIABLE}. To use the"
        f" other, add --data-dir={shlex.quote(str(named))}"
    )


def _home_of(data_dir: Path) -> Path:
    """Return the folder to which a running cluster belongs."""
    path = data_dir.absolute()
    if Path(*path.parts[-2:]) in DEFAULTS:  # even if it was started elsewhere, or has been moved
        return path.parents[1]
    cluster = describe(data_dir, awaits_start=False)
    return Path(cluster.started_in) if cluster and cluster.started_in else path


def _project_of(folder: Path) -> Path | None:
    """Return the nearest folder, from this one upwards, that is a project."""
    folder = folder.resolve()
    for path in (folder, *folder.parents):
        if _has_project_file(path) or any(_is_own(path / each) for each in DEFAULTS):
            return path
    return None


def only_running(candidates: Sequence[Path]) -> Path | None:
    """Return the directory in which a cluster runs, if any. Raises LocalError if several do."""
    running = [path for path in candidates if is_locked(path) or _ask(path, None)]
    if len(running) > 1:
        all_of_them = " and ".join(map(str, running))
        raise LocalError(f"clusters run in {all_of_them}: choose with --data-dir")
    return running[0] if running else None


def _ask(data_dir: Path, name: str | None) -> Response | None:
    """Send a request, or only connect. Return None if no cluster listens. Raises LocalError."""
    try:
        with connect(data_dir) as connection:
            return send_request(connection, Request(name)) if name else Response()
    except FileNotFoundError, NotADirectoryError, ConnectionError:
        return None
    except PermissionError:
        raise LocalError(f"{data_dir}: only the user who started the cluster has access") from None
    except TimeoutError:
        pid = listener_pid(data_dir)
        advice = f"run:\n  kill -CONT {pid}" if pid else "run fg in its terminal"
        raise LocalError(
            f"the cluster in {data_dir} has not answered for {GREETING_S:g} s. If it is suspended,"
            f" as after Ctrl-Z, {advice}"
        ) from None


def request(data_dir: Path, name: str | None) -> Response | None:
    """Like `_ask`, but wait for a run that has the directory and is not listening yet."""
    give_up_at = time.monotonic() + SILENCE_S
    while (response := _ask(data_dir, name)) is None and is_locked(data_dir):
        if time.monotonic() > give_up_at:
            raise LocalError(
                f"another kvstore local is using {data_dir}, but its socket is gone: stop it with"
                " Ctrl-C or kill"
            )
        time.sleep(POLL_S)
    return response


def describe(data_dir: Path, *, awaits_start: bool) -> Description | None:
    """Return the cluster that runs in a directory, or None once none does. Raises LocalError."""
    give_up_at = time.monotonic() + PHASE_S
    while (response := request(data_dir, "describe")) is not None:
        if response is not NO_RESPONSE:
            _require_understood(data_dir, response)
            found = Description.decode(response.output).found_in(data_dir)
            if found.phase == Phase.RUNNING or (found.phase == Phase.STARTING and not awaits_start):
                return found
            if time.monotonic() > give_up_at:
                raise LocalError(
                    f"the cluster in {data_dir} (process {found.pid}) is still {found.phase} after"
                    f" {PHASE_S:g} s. See what it prints: a repair may be waiting for an answer"
                )
        time.sleep(POLL_S)
    return None


def cluster_on(ports: Sequence[int], *, but: Path) -> Description | None:
    """Return the cluster in a default directory that has one of these client ports, if any."""
    for path in (path for folder in default_directories() for path in folder):
        with suppress(LocalError):
            is_other = path.resolve() != but.resolve()  # we may hold the lock of `but` ourselves
            found = describe(path, awaits_start=False) if is_other else None
            if found and not set(found.ports).isdisjoint(ports):
                return found
    return None


def resume(data_dir: Path) -> None:
    """Let the process of a cluster go on, in case Ctrl-Z has suspended it."""
    if pid := listener_pid(data_dir):
        with suppress(OSError):
            os.kill(pid, signal.SIGCONT)


def stop(data_dir: Path) -> None:
    """Stop the cluster in a directory, and wait until its process has ended. Raises LocalError."""
    response = request(data_dir, "stop")
    if response is not None and response is not NO_RESPONSE:
        raise LocalError(response.error)


def _require_understood(data_dir: Path, response: Response) -> None:
    if response.error:
        raise LocalError(
            f"another version of kvstore local is using {data_dir}: stop it with Ctrl-C or kill"
        )
