"""Chooses a member's data directory in the image.

A service that was written for etcd's image mounts its volume where that image keeps data. Writing
anywhere else would lose the data with the container.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from kvstore.server.flags.values import Notice, Settings
from kvstore.system.container import is_on_users_volume

HOME: Final = Path("/var/lib/kvstore")
"""The image's volume and working directory."""
DEFAULT: Final = HOME / "data"

_VARIABLE: Final = "ETCD_DATA_DIR"
_ETCD_WORKING_DIRECTORIES: Final = (Path("/var/lib/etcd"), Path("/"))
"""etcd's images differ in this, by version and publisher."""
_BITNAMI_DEFAULT: Final = Path("/bitnami/etcd/data")


def without_default(environment: Mapping[str, str]) -> dict[str, str]:
    """Return the variables without the image's data directory, which is there for scripts."""
    return {
        name: text
        for name, text in environment.items()
        if (name, text) != (_VARIABLE, str(DEFAULT))
    }


def choose(settings: Settings, environment: Mapping[str, str], *, as_etcd: bool) -> None:
    """Set the data directory. Warn if it will be lost with the container."""
    requested = Path(settings.data_dir)
    is_unset = not settings.values.get("data-dir")
    has_default = environment.get(_VARIABLE) == str(DEFAULT) and not settings.config_file
    usual = DEFAULT if is_unset and has_default else requested.absolute()

    if is_on_users_volume(usual) or _has_data(usual):
        chosen = usual
    elif requested.is_absolute():
        # Root could create it in the container's own layer, which is no more durable than HOME.
        substitute = HOME / "rootfs" / requested.relative_to("/")
        # Only etcd's services expect that to work. In ours, a wrong flag stays an error.
        is_from_etcd = as_etcd or environment.get(_VARIABLE) == settings.data_dir
        is_needed = _has_data(substitute) or (is_from_etcd and _needs_root(usual))
        chosen = substitute if is_needed else usual
    else:
        places = _places_of_etcd(requested, is_unset=is_unset, as_etcd=as_etcd)
        mounted = list(filter(is_on_users_volume, places))
        chosen = next(filter(_has_data, mounted), mounted[0] if mounted else usual)

    settings.values["data-dir"] = str(chosen)
    if chosen != usual:
        fields = {"data-dir": str(chosen), "instead-of": str(usual)}
        settings.notices.append(Notice("info", "chose another data directory", fields))
    if not is_on_users_volume(chosen):
        settings.warn(
            f"the data in {chosen} will be lost with this container. To keep future data, mount a"
            f" volume at {HOME if usual.is_relative_to(HOME) else usual}"
        )


def _has_data(directory: Path) -> bool:
    return os.path.exists(directory / "member")


def _places_of_etcd(relative: Path, *, is_unset: bool, as_etcd: bool) -> list[Path]:
    """Return where etcd's images would put the data of the same service."""
    if Path.cwd() != HOME:  # the service has its own working directory
        places = [relative.absolute()] if as_etcd else []
    else:
        places = [directory / relative for directory in _ETCD_WORKING_DIRECTORIES]
    return [*places, _BITNAMI_DEFAULT] if is_unset else places


def _needs_root(directory: Path) -> bool:
    """Return whether this user may write to `HOME`, but only root could create `directory`."""
    if os.path.exists(directory):
        return False
    parent = next(each for each in directory.parents if os.path.exists(each))
    is_read_only = os.statvfs(parent).f_flag & os.ST_RDONLY
    return not is_read_only and not os.access(parent, os.W_OK) and os.access(HOME, os.W_OK)
