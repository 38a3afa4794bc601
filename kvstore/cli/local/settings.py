"""Completes the options of a start from the project's file and from the cluster's directory.

The command line overrules both. An existing cluster's size and ports overrule the file's, since its
data works with no others, unless a restore replaces that data.
"""

import argparse
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from kvstore.cli.local import lookup, project_file
from kvstore.cli.local.errors import LocalError
from kvstore.cli.local.options_file import as_flags, read_options
from kvstore.cluster.base_port import DEFAULT_BASE_PORT

DEFAULT_SIZE: Final = 3
_DEFAULTS: Final = {"size": DEFAULT_SIZE, "base_port": DEFAULT_BASE_PORT, "ui_port": 0, "nodes": 0}
_LAYOUT: Final[tuple[str, ...]] = ("size", "base_port", "tls")


def complete(options: argparse.Namespace) -> None:
    """Fill in the options that are None. Raises LocalError, OSError.

    It adds `given`, the part of the layout that the command line demands, and `note` for the user.
    """
    values = vars(options)
    path = lookup.project_folder() / lookup.PROJECT_FILE
    project = project_file.read(path) if path.is_file() else {}
    layout = {name: project.pop(name) for name in _LAYOUT if name in project}
    options.given = {name: values[name] for name in _LAYOUT if values[name] is not None}
    options.data_dir = options.data_dir or _to_change(options)
    if options.kubernetes is False:
        project.pop("nodes", None)
    if options.ui_port is not None:
        project.pop("no_ui", None)
    options.flags = [*project.get("flags", ()), *options.flags]
    options.users = [*project.get("users", ()), *options.users]
    _fill(values, project)
    stored = _stored(options, has_tls=(layout | options.given).get("tls", False))
    differing = {
        name: stored[name]
        for name in ("size", "base_port")
        if stored and layout.get(name) not in (None, 0, stored[name])  # port 0 stands for any
    }
    options.note = ""
    if options.restore:
        stored = {name: value for name, value in stored.items() if name not in differing}
    elif differing.keys() - options.given:
        options.note = (
            f"The cluster keeps its {as_flags(differing)}, unlike {path}. To change that, save a"
            " snapshot, stop the cluster, and start it with --restore.\n"
        )
    _fill(values, stored, layout, _DEFAULTS, dict.fromkeys(("faults", "kubernetes"), False))
    options.tls = bool(options.tls or options.kubernetes)


def _to_change(options: argparse.Namespace) -> Path | None:
    """Return the directory of a reset or restore, unless it is the one that a start would use."""
    if not options.ephemeral:
        is_change = options.reset or options.restore
        return lookup.cluster_to_change(lookup.defaults_for(options)) if is_change else None
    if options.reset and not (options.command or options.detach):
        return lookup.only_running([lookup.project_folder() / lookup.DEFAULT_EPHEMERAL_DIR])
    return None


def _fill(values: dict[str, Any], *sources: dict[str, Any]) -> None:
    for source in sources:
        values.update({name: value for name, value in source.items() if values[name] is None})


def _stored(options: argparse.Namespace, *, has_tls: bool) -> dict[str, Any]:
    """Return the layout of the cluster that the options mean; none if it is new."""
    default = lookup.DEFAULT_TLS_DIR if has_tls or options.kubernetes else lookup.DEFAULT_DATA_DIR
    with suppress(LocalError, OSError):  # the start reports it, with advice
        data_dir = options.data_dir or lookup.project_folder() / default
        if not options.ephemeral and (stored := read_options(data_dir)):
            return {name: stored.get(name, False) for name in _LAYOUT}
    return {}
