"""Writes one key after the other while faults happen, and checks that none is lost.

A write is repeated until it is acknowledged. So the acknowledged keys are exactly the first n, and
counting that range shows how many are missing. A key's version shows how many of its failed writes
were applied all the same.
"""

import asyncio
import contextlib
import math
import secrets
from bisect import bisect_left, bisect_right
from collections import Counter, deque
from collections.abc import Iterable
from itertools import pairwise
from time import monotonic
from typing import Final

from kvstore.client import AsyncClient, ClientError, NoSpace, OutcomeUnknown
from kvstore.client.settings import Settings
from kvstore.dashboard.arguments import Json
from kvstore.dashboard.monitor.silence import TIMED_OUT, reason_of

PREFIX: Final = "kvstore-probe/"
INTERVAL_S: Final = 0.05
TIMEOUT_S: Final = 1.0
"""Timeout of a write before the probe tries another member. It adds to the measured gap."""
CHECK_S: Final = 0.5
MAX_S: Final = 1800.0
"""Time after which a forgotten probe switches itself off."""
WINDOW_S: Final = 60.0
"""The time that the page's chart covers."""
CLEAN_UP_S: Final = 2.0


class Probe:
    """One run of the write probe, which starts on construction.

    Attributes:
        lost: number of acknowledged keys that are missing; None before the first check.
        failed: number of writes that got an error or no answer.
        clean_up_error: why keys that the probe may have written were not deleted.
    """

    def __init__(self, writer: Settings, reader: Settings) -> None:
        """Write with the first settings. Check and clean up with the second."""
        self._writer = _connect(writer)
        self._reader = _connect(reader)
        self.prefix = f"{PREFIX}{secrets.token_hex(4)}/"
        self.acknowledged = self.checked = self.failed = 0
        self.lost: int | None = None
        self.error = ""
        self.clean_up_error = ""
        self._may_have_written = False
        self._began = monotonic()
        self._ended = math.inf
        self._times: list[float] = []
        """When each write was acknowledged. `MAX_S` limits their number."""
        self._failure_times: deque[float] = deque(maxlen=int(WINDOW_S / INTERVAL_S))
        self._applied_failures: Counter[int] = Counter()
        """For each key's number, the failed writes that are known to have been applied."""
        self._stopping = asyncio.Event()
        self._task = asyncio.create_task(self._run())

    @property
    def running(self) -> bool:
        return not self._task.done()

    def ran_at(self, moment: float) -> bool:
        """Return whether the probe was writing at a monotonic time."""
        return self._began <= moment < self._ended

    def longest_gap_s(
        self, since: float, until: float = math.inf, cut_at: float = math.inf
    ) -> float:
        """Return the longest time without an acknowledgement that overlaps a period of the run.

        No time after `cut_at` counts. All three moments are monotonic times.
        """
        times = [self._began, *self._times, min(self._ended, monotonic())]
        period = times[max(bisect_right(times, since) - 1, 0) : bisect_left(times, until) + 1]
        return max((min(end, cut_at) - start for start, end in pairwise(period)), default=0)

    def ended_in_gap(self, until: float = math.inf, cut_at: float = math.inf) -> bool:
        """Return whether the run ended while writes failed, so `longest_gap_s` may be too low."""
        last_at = self._times[-1] if self._times else self._began
        return bool(self.error) and last_at < until and self._ended < cut_at

    async def stop(self) -> None:
        """Stop writing, check once more, and delete the keys."""
        self._stopping.set()
        await asyncio.shield(self._task)

    def json(self) -> Json:
        now = monotonic()
        last_at = self._times[-1] if self._times else self._began
        return {
            "running": self.running,
            "prefix": self.prefix,
            "acknowledged": self.acknowledged,
            "checked": self.checked,
            "lost": self.lost,
            "failed": self.failed,
            "applied_failures": self._applied_failures.total(),
            "error": self.error,
            "clean_up_error": self.clean_up_error,
            "gap_s": now - last_at if self.ran_at(now) else 0,
            "age_s": now - self._began,
            "ages_s": _ages(self._times, now),
            "failure_ages_s": _ages(self._failure_times, now),
        }

    def _key(self, number: int) -> str:
        return f"{self.prefix}{number:08}"

    async def _run(self) -> None:
        async with self._writer, self._reader:
            checking = asyncio.create_task(self._keep_checking())
            try:
                await self._write()
            finally:
                self._ended = monotonic()
                checking.cancel()
            if self._may_have_written:
                await self._clean_up()

    async def _clean_up(self) -> None:
        try:
            async with asyncio.timeout(CLEAN_UP_S):
                await self._check()
                await self._reader.delete(self.prefix, prefix=True)
        except ClientError as error:
            self.clean_up_error = reason_of(error)
        except TimeoutError:
            self.clean_up_error = TIMED_OUT

    async def _write(self) -> None:
        while not self._stopping.is_set() and monotonic() < self._began + MAX_S:
            key = self._key(self.acknowledged)
            try:
                response = await self._writer.put(key, "probe", prev_kv=True)
            except ClientError as error:
                self.error = reason_of(error)
                # etcd applies the write that crosses its quota, although it returns NoSpace.
                self._may_have_written |= isinstance(error, OutcomeUnknown | NoSpace)
                self.failed += 1
                self._failure_times.append(monotonic())
            else:
                if earlier_writes := response.prev_kv.version:
                    self._applied_failures[self.acknowledged] = earlier_writes
                self._may_have_written = True
                self._times.append(monotonic())
                self.error = ""
                self.acknowledged += 1
            await asyncio.sleep(INTERVAL_S)

    async def _keep_checking(self) -> None:
        while True:
            await asyncio.sleep(CHECK_S)
            with contextlib.suppress(ClientError):
                await self._check()

    async def _check(self) -> None:
        count = self.acknowledged
        response = await self._reader.get(self.prefix, range_end=self._key(count), count_only=True)
        self.checked = count
        self.lost = count - response.count
        if self.error:  # under a lasting fault, no acknowledgement reports the key's version
            pending = await self._reader.get(self._key(count))
            if pending.kvs and self.acknowledged == count:
                # The version may include a write that is still in flight.
                others = self._applied_failures.total() - self._applied_failures[count]
                self._applied_failures[count] = min(pending.kvs[0].version, self.failed - others)


def _connect(settings: Settings) -> AsyncClient:
    return AsyncClient(
        settings.endpoints,
        tls=settings.tls,
        user=settings.user,
        password=settings.password,
        timeout_s=TIMEOUT_S,
        dial_timeout_s=TIMEOUT_S,
        options=settings.options,
    )


def _ages(times: Iterable[float], now: float) -> list[float]:
    return [round(now - at, 2) for at in times if now - at < WINDOW_S]
