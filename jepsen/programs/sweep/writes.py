"""Attributes each write to a copy, and hits the one that the copy's fault is aimed at."""

from __future__ import annotations

import time
from collections import defaultdict
from typing import Final

from jepsen.programs.sweep.copies import (
    CRASH,
    ERROR,
    LOST_ANSWER,
    MAX_ORDINAL,
    STALE_CACHE,
    Aim,
    Copies,
    SampleCopy,
    Write,
)
from kvstore.testing.kinds.failing_writes import LINGER
from kvstore.testing.kube.proxy import bodies
from kvstore.testing.kube.proxy.writes import Attempt, WriteRule
from kvstore.text.kube.objects import decode

LAG: Final = 0.35
LONG_LAG: Final = 2.0
"""As multiples of a fault's usual time. kube-apiserver refuses to create a fixed name twice, but
nothing stops a duplicate with a random one. So there the lag outlasts a program's short wait."""
MAX_WRITES: Final = 500
"""Of one copy in one stage. A program that makes more is in a loop."""
_PAUSE_S: Final = 2.0
_Place = tuple[str, str, str]
"""A resource, a namespace and a name."""


class Writes(WriteRule):
    """Its times are on the monotonic clock.

    Attributes:
        anonymous: the writes that belong to no copy.
        tried_at: when each caller has last tried a write.
        progress_at: when a copy has last got a write that was new to it.
        lag_end: when no cache lags any more.
    """

    def __init__(self, copies: Copies, usual_s: float) -> None:
        self._copies, self._usual_s = copies, usual_s
        self.anonymous: set[str] = set()
        self.tried_at: dict[str, float] = {}
        self.progress_at = self.lag_end = self._busy_since = 0.0
        self._revisions: dict[_Place, int] = {}
        self._mentions: dict[_Place, set[SampleCopy]] = {}
        self._all_mentions: defaultdict[_Place, set[SampleCopy]] = defaultdict(set)

    def busy_s(self) -> float:
        """Return for how long the program has been writing without a pause."""
        now, last = time.monotonic(), max(self.tried_at.copy().values(), default=0.0)
        return now - self._busy_since if now < last + _PAUSE_S else 0.0

    def refuses(self, attempt: Attempt) -> str:
        now = time.monotonic()
        self._busy_since = self._busy_since if self.busy_s() else now
        self.tried_at[attempt.caller] = now
        for copy in self._subjects(attempt):
            if (aim := copy.aim) is None or aim.fault == LOST_ANSWER:
                continue
            if not aim.is_armed:
                aim.is_resumed = True
                continue
            is_aimed_at = self._is_aimed_at(aim, copy, attempt)
            is_first = is_aimed_at and not aim.call
            if is_first and (aim.fault != STALE_CACHE or self._lag(aim, attempt)):
                _hit(aim, copy, attempt)
            # To the store, a copy whose writes all fail until a restart crashed at the first.
            has_crashed = aim.fault == CRASH and aim.call
            fails = aim.fault == ERROR and is_aimed_at and now < aim.hit_at + LINGER * self._usual_s
            if has_crashed or fails:
                return aim.fault
        return ""

    def loses(self, attempt: Attempt, answer: bytes) -> bool:
        request, facts = attempt.request, bodies.facts(answer)
        place = request.full_resource, request.namespace, request.name or facts.name
        earlier = self._revisions.get(place), bodies.facts(attempt.body).revision
        is_a_change = bool(attempt.call.revision) and facts.revision not in earlier
        is_a_change |= request.verb == "delete" and not facts.revision
        subjects, is_lost = self._subjects(attempt), False
        self._revisions[place] = facts.revision
        if not self._named(attempt):
            mentions = self._in_body(answer)
            subjects = mentions ^ self._mentions.get(place, set()) or subjects
            self._mentions[place] = mentions
            self._all_mentions[place] |= mentions
        if not subjects and is_a_change and not self._copies.is_of_an_original(attempt.name):
            self.anonymous.add(f"{request.verb} {request.resource} {attempt.name}")
        for copy in subjects:
            write, made = self._write(copy, attempt), copy.made[copy.stage]
            # How often a program repeats a write that changes nothing depends on timing.
            if write in made and not is_a_change:
                continue
            aim = None if copy.is_hit else copy.aim
            if aim and aim.fault == LOST_ANSWER and self._is_aimed_at(aim, copy, attempt):
                _hit(aim, copy, attempt)
                is_lost = True
            if made.count(write) < MAX_ORDINAL and len(made) < MAX_WRITES:
                self.progress_at = self.progress_at if write in made else time.monotonic()
                made.append(write)
        return is_lost

    def _subjects(self, attempt: Attempt) -> set[SampleCopy]:
        """Return the copies for which a write is made."""
        if named := self._named(attempt):
            return named
        request = attempt.request
        place = request.full_resource, request.namespace, attempt.name
        sent = self._in_body(attempt.body)
        if len(only := sent | self._all_mentions.get(place, set())) == 1:
            return only
        # In an object that copies share, they are those which it adds or removes.
        is_whole = request.verb == "update" or len(sent) > 1
        return sent ^ self._mentions.get(place, set()) if is_whole else sent

    def _named(self, attempt: Attempt) -> set[SampleCopy]:
        request = attempt.request
        selector = request.query.get("labelSelector", "")
        return set(self._copies.mentioned(f"{request.namespace}/{attempt.name} {selector}"))

    def _in_body(self, body: bytes) -> set[SampleCopy]:
        """Decoding drops managedFields, which still name a key that the request removes."""
        stored = decode(b"", body)
        text = str(stored.fields) if stored else body.decode(errors="replace")
        return set(self._copies.mentioned(text))

    def _write(self, copy: SampleCopy, attempt: Attempt) -> Write:
        request = attempt.request
        is_generated = not attempt.name[-1:].isalnum()  # or it is a whole collection
        name = f"{request.namespace}/{attempt.name}{'*' * is_generated}".lstrip("/")
        resource = f"{request.full_resource}/{request.subresource}".rstrip("/")
        return Write(request.verb, resource, self._copies.plain_name(name, copy))

    def _is_aimed_at(self, aim: Aim, copy: SampleCopy, attempt: Attempt) -> bool:
        write = self._write(copy, attempt).masked(aim.fixed)
        earlier = sum(each.masked(aim.fixed) == write for each in copy.made[copy.stage])
        return copy.stage == aim.stage and write._replace(ordinal=earlier + 1) == aim.write

    def _lag(self, aim: Aim, attempt: Attempt) -> bool:
        may_duplicate = aim.write.verb == "create" and "*" in aim.write.name
        seconds = (LONG_LAG if may_duplicate else LAG) * self._usual_s
        if lags := bool(attempt.lag(seconds)):
            self.lag_end = max(self.lag_end, time.monotonic() + seconds)
        return lags


def _hit(aim: Aim, copy: SampleCopy, attempt: Attempt) -> None:
    aim.hit_at, aim.caller, aim.call = time.monotonic(), attempt.caller, attempt.call
    if (record := copy.fault) is not None:
        record.effect, record.end = record.effect + 1, max(record.end, attempt.call.start)
