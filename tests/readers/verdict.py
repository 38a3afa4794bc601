"""Compares what the readers of a mix got from etcd and from the server under test."""

from collections import Counter
from dataclasses import dataclass

from tests.harness.etcd_programs import etcd_binary
from tests.readers.mixes import draw
from tests.readers.play import play
from tests.readers.reader import COMPLETE, NO_ANSWER


@dataclass(frozen=True)
class Verdict:
    faults: Counter
    """Readers of the server under test, by what went wrong."""
    untested: Counter
    """The same for etcd. These readers prove nothing."""
    compared: int
    """Readers that had to succeed, and did so on etcd."""
    ended: int
    """Other readers that the server under test ended, and told so."""
    etcd_probe_s: float
    probe_s: float
    peak_mib: int

    @property
    def word(self):
        if self.faults:
            return "FAULT"
        return "ok" if self.compared > self.untested.total() else "UNTESTED"


def compare(seed, program):
    mix = draw(seed)
    etcd = play(mix, [etcd_binary("etcd")])
    ours = play(mix, program)
    faults, untested = Counter(), Counter()
    compared = ended = 0
    for name, reader in ours.readers.items():
        if on_etcd := _fault(mix, etcd.readers[name]):
            untested[on_etcd] += 1
        elif mix.must_succeed(reader.group):
            compared += 1
        fault = _fault(mix, reader)
        if fault and (not on_etcd or (reader.wrong and fault != on_etcd)):
            faults[fault] += 1
        ended += not fault and reader.outcome != COMPLETE
    for result, failed in ((etcd, untested), (ours, faults)):
        failed.update(
            f"probe ({probe.group.route}): {probe.outcome}"
            for probe in result.probes
            if probe.outcome != COMPLETE
        )
    times = etcd.slowest_probe_s, ours.slowest_probe_s
    return Verdict(faults, untested, compared, ended, *times, ours.peak_mib)


def _fault(mix, reader):
    """Return how a reader was wronged, if it was."""
    group = reader.group
    may_end = not mix.must_succeed(group) and reader.outcome != NO_ANSWER
    if not reader.wrong and (reader.outcome == COMPLETE or may_end):
        return None
    kind = f"{group.pace} {group.method}{' from the past' if group.past else ''}"
    return f"{kind} ({group.route}): {reader.wrong or reader.outcome}"
