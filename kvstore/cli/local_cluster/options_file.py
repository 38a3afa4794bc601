"""The file in a data directory that records the options with which its cluster was made."""

from __future__ import annotations

import json
import shlex
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

OPTIONS_FILE: Final = "local.json"


def as_flags(options: Mapping[str, object]) -> str:
    words = []
    for name, value in options.items():
        words += [f"--{name.replace('_', '-')}", *(() if value is True else [str(value)])]
    return shlex.join(words)


def stored_flags(data_dir: Path) -> str:
    """Return the flags that start a directory's cluster; "" if they are unknown."""
    with suppress(OSError, ValueError, TypeError):
        return as_flags({**json.loads((data_dir / OPTIONS_FILE).read_text()), "data_dir": data_dir})
    return ""
