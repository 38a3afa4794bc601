"""Measures for how long a program made no progress. Only a program that stalls can be hung.

*Progress* is anything new: a line of output, a successful call or its result, or a watched event.
A program that polls in vain repeats itself.
"""

from collections.abc import Iterator
from itertools import pairwise

from kvstore.cluster.recording import sentences
from kvstore.cluster.recording.calls import STREAMS, Call
from kvstore.cluster.recording.records import NS_PER_S
from kvstore.cluster.recording.run import Process, Recording, Role


def final_s(recording: Recording) -> float:
    """Return the time without progress or faults at the end of a run."""
    faults = (fault.end for fault in recording.faults)
    return (recording.end - max([0, *faults, *_progress(recording)])) / NS_PER_S


def longest_s(recording: Recording) -> float:
    times = sorted([0, *_progress(recording), recording.end])
    return max(later - earlier for earlier, later in pairwise(times)) / NS_PER_S


def longest_ttl_s(recording: Recording) -> int:
    """Return how long the program might have to wait for one of its own leases to end."""
    return max((call.ttl or 0 for call in _calls(recording)), default=0)


def _progress(recording: Recording) -> Iterator[int]:
    known = set[object]()
    for time, event in _events(recording):
        if event not in known and time <= recording.end:
            known.add(event)
            yield time


def _events(recording: Recording) -> Iterator[tuple[int, object]]:
    for copy in _copies(recording):
        yield from ((line.time, (copy.name, line.text)) for line in copy.output)
    calls = _calls(recording)
    for call in calls:
        if call.answered and call.method not in STREAMS:
            texts = (sentences.request_text(call), sentences.response_text(call))
            yield call.end, (call.method, *texts)
    watched = {watch.span for call in calls for watch in call.watches}
    for change in recording.changes:
        if any(span.covers(change.key) for span in watched):
            yield change.time, (change.key, change.value)


def _copies(recording: Recording) -> list[Process]:
    return [each for each in recording.processes if each.role in (Role.PROGRAM, Role.SHARED)]


def _calls(recording: Recording) -> list[Call]:
    return [call for copy in _copies(recording) for call in copy.calls]
