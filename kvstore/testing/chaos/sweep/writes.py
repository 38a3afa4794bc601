"""Attributes each write to an instance, and injects that instance's fault at the target write."""

import time
from collections import defaultdict
from typing import Final

from kvstore.cluster.kubernetes.proxy import bodies
from kvstore.cluster.kubernetes.proxy.writes import Attempt, WriteRule
from kvstore.nemesis.faults.failing_writes import FAILING_SHARE
from kvstore.testing.chaos.sweep.instances import (
    CRASH,
    ERROR,
    LOST_RESPONSE,
    MAX_ORDINAL,
    STALE_CACHE,
    Aim,
    Instance,
    Instances,
    Write,
)
from kvstore.text.kube.objects import decode

LAG: Final = 0.35
LONG_LAG: Final = 2.0
"""How long a cache is kept stale, as multiples of a fault's usual duration. `LONG_LAG` is for a
create with a random name, where the program may wait briefly before it creates a duplicate."""
MAX_WRITES: Final = 500
"""Most writes recorded for one instance in one stage. A program that makes more is in a loop."""
_PAUSE_S: Final = 2.0
_ObjectId = tuple[str, str, str]
"""A resource, a namespace and a name."""


class Writes(WriteRule):
    """The proxy rule that records writes and injects aimed faults. Times are monotonic.

    Attributes:
        anonymous: the writes that belong to no instance.
        tried_at: when each caller has last tried a write.
        progress_at: when the program last made a new kind of write for an instance.
        lag_end: when no cache lags any more.
    """

    def __init__(self, instances: Instances, fault_s: float) -> None:
        self._instances = instances
        self._fault_s = fault_s
        self.anonymous: set[str] = set()
        self.tried_at: dict[str, float] = {}
        self.progress_at = self.lag_end = self._busy_since = 0.0
        self._revisions: dict[_ObjectId, int] = {}
        self._mentions: dict[_ObjectId, set[Instance]] = {}
        self._all_mentions: defaultdict[_ObjectId, set[Instance]] = defaultdict(set)

    def busy_s(self) -> float:
        """Return for how long the program has been writing without a pause."""
        now = time.monotonic()
        last = max(self.tried_at.copy().values(), default=0.0)
        return now - self._busy_since if now < last + _PAUSE_S else 0.0

    def refuses(self, attempt: Attempt) -> str:
        now = time.monotonic()
        self._busy_since = self._busy_since if self.busy_s() else now
        self.tried_at[attempt.caller] = now
        for instance in self._instances_of(attempt):
            if (aim := instance.aim) is None or aim.fault == LOST_RESPONSE:
                continue
            if not aim.is_armed:
                aim.is_resumed = True
                continue
            is_aimed_at = self._is_aimed_at(aim, instance, attempt)
            is_first = is_aimed_at and not aim.call
            if is_first and (aim.fault != STALE_CACHE or self._lag(aim, attempt)):
                _hit(aim, instance, attempt)
            # Imitate a crash at the target write by failing the instance's writes until the
            # restart.
            has_crashed = aim.fault == CRASH and aim.call
            fails = (
                aim.fault == ERROR
                and is_aimed_at
                and now < aim.hit_at + FAILING_SHARE * self._fault_s
            )
            if has_crashed or fails:
                return aim.fault
        return ""

    def loses(self, attempt: Attempt, response: bytes) -> bool:
        request = attempt.request
        facts = bodies.facts(response)
        object_id = request.full_resource, request.namespace, request.name or facts.name
        earlier = self._revisions.get(object_id), bodies.facts(attempt.body).revision
        is_a_change = bool(attempt.call.revision) and facts.revision not in earlier
        is_a_change |= request.verb == "delete" and not facts.revision
        instances = self._instances_of(attempt)
        is_lost = False
        self._revisions[object_id] = facts.revision
        if not self._named(attempt):
            mentions = self._in_body(response)
            instances = mentions ^ self._mentions.get(object_id, set()) or instances
            self._mentions[object_id] = mentions
            self._all_mentions[object_id] |= mentions
        if not instances and is_a_change and not self._instances.names_a_sample(attempt.name):
            self.anonymous.add(f"{request.verb} {request.resource} {attempt.name}")
        for instance in instances:
            write = self._write(instance, attempt)
            recorded = instance.stage_writes[instance.stage]
            # Ignore repeated no-op writes, since their number depends on timing.
            if write in recorded and not is_a_change:
                continue
            aim = None if instance.is_hit else instance.aim
            if aim and aim.fault == LOST_RESPONSE and self._is_aimed_at(aim, instance, attempt):
                _hit(aim, instance, attempt)
                is_lost = True
            if recorded.count(write) < MAX_ORDINAL and len(recorded) < MAX_WRITES:
                self.progress_at = self.progress_at if write in recorded else time.monotonic()
                recorded.append(write)
        return is_lost

    def _instances_of(self, attempt: Attempt) -> set[Instance]:
        """Return the instances for which a write is made."""
        if named := self._named(attempt):
            return named
        request = attempt.request
        object_id = request.full_resource, request.namespace, attempt.name
        sent = self._in_body(attempt.body)
        if len(owners := sent | self._all_mentions.get(object_id, set())) == 1:
            return owners
        # A write to a shared object is for the instances that it adds or removes.
        is_whole = request.verb == "update" or len(sent) > 1
        return sent ^ self._mentions.get(object_id, set()) if is_whole else sent

    def _named(self, attempt: Attempt) -> set[Instance]:
        request = attempt.request
        selector = request.query.get("labelSelector", "")
        return set(self._instances.mentioned(f"{request.namespace}/{attempt.name} {selector}"))

    def _in_body(self, body: bytes) -> set[Instance]:
        """Return the instances that a body mentions, except in its possibly stale managedFields."""
        stored = decode(b"", body)
        text = str(stored.fields) if stored else body.decode(errors="replace")
        return set(self._instances.mentioned(text))

    def _write(self, instance: Instance, attempt: Attempt) -> Write:
        request = attempt.request
        is_generated = not attempt.name[-1:].isalnum()  # also true for a whole collection
        name = f"{request.namespace}/{attempt.name}".lstrip("/")
        if is_generated:
            name += "*"
        resource = f"{request.full_resource}/{request.subresource}".rstrip("/")
        return Write(request.verb, resource, self._instances.mask_name(name, instance))

    def _is_aimed_at(self, aim: Aim, instance: Instance, attempt: Attempt) -> bool:
        write = self._write(instance, attempt).masked(aim.fixed_words)
        earlier = sum(
            each.masked(aim.fixed_words) == write for each in instance.stage_writes[instance.stage]
        )
        return instance.stage == aim.stage and write._replace(ordinal=earlier + 1) == aim.write

    def _lag(self, aim: Aim, attempt: Attempt) -> bool:
        may_duplicate = aim.write.verb == "create" and "*" in aim.write.name
        seconds = (LONG_LAG if may_duplicate else LAG) * self._fault_s
        if lags := bool(attempt.lag(seconds)):
            self.lag_end = max(self.lag_end, time.monotonic() + seconds)
        return lags


def _hit(aim: Aim, instance: Instance, attempt: Attempt) -> None:
    aim.hit_at = time.monotonic()
    aim.caller = attempt.caller
    aim.call = attempt.call
    if (record := instance.fault) is not None:
        record.effect += 1
        record.end = max(record.end, attempt.call.start)
