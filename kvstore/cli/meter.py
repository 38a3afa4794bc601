"""Progress bars for terminals, which are erased at the end."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import TYPE_CHECKING, NoReturn, TextIO

from kvstore.cli.terminal import unguarded
from kvstore.server.snapshot.progress import Progress, unreported

if TYPE_CHECKING:
    from tqdm import tqdm


def progress_bar(stream: TextIO, step: str, total: int, unit: str = "") -> tqdm[NoReturn]:
    """Return a bar that counts `unit`, or else bytes, up to `total` (0: unknown).

    It shows only if `stream` is a terminal.
    """
    from tqdm import tqdm  # imported late, because it takes 30 ms

    # By default, tqdm starts a thread, and a process that tracks its semaphore.
    tqdm.monitor_interval = 0
    tqdm.set_lock(threading.RLock())
    return tqdm(
        desc=step,
        total=total,
        unit=f" {unit}" if unit else "B",
        unit_scale=not unit,
        file=unguarded(stream),
        disable=None,
        leave=False,
        dynamic_ncols=True,
        miniters=1,
    )


@contextmanager
def progress_on(stream: TextIO | None, unit: str = "") -> Iterator[Progress]:
    """Yield a function that shows a bar for each step, if `stream` is a terminal."""
    if stream is None or not stream.isatty():
        yield unreported
        return
    bar = None

    def report(step: str, done: int, total: int) -> None:
        nonlocal bar
        if bar is None or bar.desc != step:
            shown.close()
            bar = shown.enter_context(progress_bar(stream, step, total, unit))
        bar.total = total
        bar.update(done - bar.n)

    with ExitStack() as shown:
        yield report
