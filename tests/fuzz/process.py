"""``python -m tests.fuzz.process MODULE NAME [libFuzzer's arguments]``: fuzz one target.

Only this module needs atheris, which must instrument the decoders before they are imported, and
exits at the first failure. So `cli` starts a process for each target.
"""

import gc
import importlib
import sys
import tracemalloc
from collections.abc import Sequence
from typing import Final

import atheris

from tests.fuzz.attempt import MAX_SECONDS, Target, attempt

SLOWDOWN: Final = 5
"""The factor by which coverage instrumentation slows the code down."""


def main(module: str, name: str, *arguments: str) -> None:
    """Fuzz the target `name` of the module `module` until libFuzzer ends the process."""
    with atheris.instrument_imports(include=["kvstore"]):
        targets: Sequence[Target] = importlib.import_module(module).TARGETS
    (target,) = (target for target in targets if target.name == name)
    tracemalloc.start()
    gc.freeze()
    max_bytes = f"-max_len={target.max_bytes}"
    atheris.Setup(
        [sys.argv[0], max_bytes, *arguments],
        lambda data: attempt(target, data, MAX_SECONDS * SLOWDOWN),
    )
    atheris.Fuzz()


if __name__ == "__main__":
    main(*sys.argv[1:])
