"""Refuse a blank setting that would make a member serve an empty store.

A shell or a template leaves a blank where its variable is unset. The setting then has its default,
which is another directory or a cluster of one. That does no harm if the member finds its data all
the same. A blank ``--wal-dir`` needs no rule: a database without its log is refused anyway.
"""

import os
from collections.abc import Mapping
from typing import Final

from kvstore.server.config.config import DEFAULT_NAME, ConfigError, Report
from kvstore.server.flags.table import BY_NAME
from kvstore.server.flags.unsupported import is_restart
from kvstore.server.flags.values import Settings, Value

_DECIDED_INSTEAD_BY: Final = {
    "data-dir": ("data-dir",),
    "name": ("data-dir",),
    "config-file": ("data-dir",),
    "join": ("initial-cluster", "discovery-token"),
}
"""Each setting that decides where the data is -> those that make its blank harmless."""


def _is_blank(value: Value) -> bool:
    return not "".join(value if isinstance(value, tuple) else str(value)).strip()


def note_blank_flags(settings: Settings, environment: Mapping[str, str]) -> None:
    """Note the harmful blanks among the flags and variables. An empty variable sets no value."""
    blanks = {}
    for name in _DECIDED_INSTEAD_BY:
        variable = BY_NAME[name].env
        if name in settings.values:
            if _is_blank(settings.values[name]):
                blanks[name] = f"{settings.source(name)} is empty"
        elif environment.get(variable) == "":
            blanks[name] = f"{variable} is empty"
    _note(settings, blanks)


def note_blank_keys(settings: Settings, has_value: Mapping[str, bool]) -> None:
    """Note the harmful blanks of a config file. `has_value` has all its keys, in lower case."""
    path = settings.config_file
    # etcd's sample file has the default name, and lists every other key without a value.
    is_sample = settings.values.get("name") == DEFAULT_NAME
    names = {name for name, value in settings.values.items() if _is_blank(value)}
    if not is_sample:
        names |= {key for key, is_set in has_value.items() if not is_set}
    blanks = {name: f'"{name}" in {path} is empty' for name in _DECIDED_INSTEAD_BY if name in names}
    if not has_value:
        blanks["config-file"] = f"the config file {path} has no settings"
    _note(settings, blanks)


def _note(settings: Settings, blanks: Mapping[str, str]) -> None:
    for name, description in blanks.items():
        if not any(settings.values.get(other) for other in _DECIDED_INSTEAD_BY[name]):
            settings.blanks[name] = description


def refuse_blanks(settings: Settings, report: Report) -> None:
    """Report a `ConfigError` for each blank, unless the data directory has data.

    Call this once the data directory is final.
    """
    database = os.path.join(settings.data_dir, "member", "snap", "db")
    if not settings.blanks or is_restart(settings) or os.path.exists(database):
        return
    for name, description in settings.blanks.items():
        if name == "name" and settings.values.get("data-dir"):  # the image has chosen one
            continue
        if name == "join":
            text = (
                f"{description}, so this member would found an empty cluster of its own. Name a"
                " member of the cluster to join. To found a cluster, leave that setting out"
            )
        else:
            text = (
                f"{description}, so this member would start without data in"
                f" {os.path.abspath(settings.data_dir)}. Fill it in. To start empty there, set"
                " data-dir to that path"
            )
        report(ConfigError(text))
