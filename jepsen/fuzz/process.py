"""``python -m jepsen.fuzz.process MODULE NAME [libFuzzer's arguments]``: fuzz one target.

Only this module needs atheris, which must instrument the decoders before they are imported, and
exits at the first failure. So `cli` starts a process for each target.
"""

from __future__ import annotations

import gc
import importlib
import sys
import tracemalloc
from collections.abc import Sequence
from typing import Final

import atheris

from jepsen.fuzz.attempt import MOST_SECONDS, Target, attempt

SLOWDOWN: Final = 5
"""The factor by which coverage instrumentation slows the code down."""


def main(home: str, name: str, *arguments: str) -> None:
    """Fuzz the target `name` of the module `home` until libFuzzer ends the process."""
    with atheris.instrument_imports(include=["kvstore"]):
        targets: Sequence[Target] = importlib.import_module(home).TARGETS
    (target,) = (target for target in targets if target.name == name)
    tracemalloc.start()
    gc.freeze()
    most_bytes = f"-max_len={target.most_bytes}"
    atheris.Setup(
        [sys.argv[0], most_bytes, *arguments],
        lambda data: attempt(target, data, MOST_SECONDS * SLOWDOWN),
    )
    atheris.Fuzz()


if __name__ == "__main__":
    main(*sys.argv[1:])
