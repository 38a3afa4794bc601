"""The time and memory of recording calls, judging them, saving them and rendering the report.

Three copies take a lock, write new keys under it and read them. Their watches are cut and their
releases fail all the time, so that every check has work. Each size runs in a new process.
"""

import argparse
import itertools
import resource
import tempfile
import time
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

from kvstore.api import errors
from kvstore.cluster.proxies.rpcs.codecs import OK
from kvstore.cluster.proxies.rpcs.record import Record
from kvstore.cluster.recording import file
from kvstore.cluster.recording.recorder import Recorder
from kvstore.cluster.recording.records import Fault, Validity
from kvstore.cluster.recording.run import Change, Process, Recording
from kvstore.nemesis.catalogue import SIMULATED
from kvstore.pb import rpc_pb2
from kvstore.testing.checks.verdict import judge
from kvstore.testing.report import program
from kvstore.testing.report.program_run import ProgramRun

COPIES = [f"copy {number}" for number in (1, 2, 3)]
STEP_NS = 100_000


class Program:
    """Feeds the proxy's own `Record` with messages."""

    def __init__(self, calls: int) -> None:
        self.clock = itertools.count(0, STEP_NS)
        self.recorder = Recorder(self.clock.__next__, limit=2 * calls)
        self.revision, self.faults = 1, []

    def begin(self, who, method, request) -> Record:
        record = Record(self.recorder, who, "m0", method)
        record.on_request(request, b"")
        return record

    def call(self, who, method, request, response) -> None:
        record = self.begin(who, method, request)
        response.header.revision = self.revision
        record.on_response(response)
        record.finish(OK)

    def change(self, key, value, lease=0) -> None:
        self.revision += 1
        self.recorder.change(Change(next(self.clock), self.revision, key, value, lease))

    def put(self, who, key, lease=0) -> None:
        self.change(key, '"value"', lease)
        request = rpc_pb2.PutRequest(key=key, value=b"value", lease=lease)
        self.call(who, "Put", request, rpc_pb2.PutResponse())

    def hit(self, record, name) -> None:
        now = next(self.clock)
        self.faults.append(Fault(name, [], now, now + STEP_NS, effect=1))
        record.hit(name)
        record.finish(errors.STOPPED)

    def iteration(self, number: int) -> None:
        """Make ten calls."""
        who, lease, lock = COPIES[number % 3], number + 1, b"lock/%x" % (number + 1)
        self.put(who, lock, lease)
        renewal = self.begin(who, "LeaseKeepAlive", rpc_pb2.LeaseKeepAliveRequest(ID=lease))
        renewal.on_sent(rpc_pb2.LeaseKeepAliveResponse(ID=lease, TTL=3), None)
        renewal.finish(OK)
        stream = Record(self.recorder, who, "m0", "Watch")
        watch = stream.watch(rpc_pb2.WatchCreateRequest(key=b"jobs/", range_end=b"jobs0"))
        stream.on_sent(
            rpc_pb2.WatchResponse(created=True, header={"revision": self.revision}), watch
        )
        for key in (b"jobs/%d-%d" % (number, part) for part in range(3)):
            self.put(who, key)
            found = rpc_pb2.RangeResponse(count=1, kvs=[{"key": key, "value": b"value"}])
            self.call(who, "Range", rpc_pb2.RangeRequest(key=key), found)
        release = rpc_pb2.DeleteRangeRequest(key=lock)
        self.change(lock, None)
        if number % 10:
            stream.finish(errors.STOPPED)
            self.call(who, "DeleteRange", release, rpc_pb2.DeleteRangeResponse(deleted=1))
        else:
            self.hit(stream, "cut-watch")
            self.hit(self.begin(who, "DeleteRange", release), "fail-release")

    def recording(self) -> Recording:
        healing, recorder = next(self.clock), self.recorder
        recorder.now = lambda: healing + 20 * 10**9
        processes = map(Process, COPIES)
        return recorder.recording(
            recorder.calls(),
            processes,
            self.faults,
            lambda name: SIMULATED[name].reach,
            (),
            healing,
        )


def measure(calls: int) -> str:
    results, before = [], usage()

    def note(step: str) -> None:
        nonlocal before
        now = usage()
        results.append(f"{step} {now[0] - before[0]:.1f} s, +{now[1] - before[1]:.0f} MB")
        before = now

    made = Program(calls)
    for number in range(calls // 10):
        made.iteration(number)
    recording = made.recording()
    note("recording")
    found = judge(recording).found
    note("checks")
    with tempfile.TemporaryDirectory() as directory:
        file.save(recording, Path(directory))
    note("file")
    texts = {"sentence": "", "program": "", "repeat": ""}
    program.render(ProgramRun(recording=recording, validity=Validity.VALID, found=found, **texts))
    note("report")
    counts = ", ".join(f"{each.count:,} {each.check}" for each in found)
    return f"{calls:,} calls: {'; '.join(results)}. Found: {counts}"


def usage() -> tuple[float, float]:
    """Return the CPU time, and the highest memory so far."""
    return time.process_time(), resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("calls", nargs="*", type=int, default=[100_000, 1_000_000])
    for calls in parser.parse_args().calls:
        with ProcessPoolExecutor(1) as process:
            print(process.submit(measure, calls).result(), flush=True)


if __name__ == "__main__":
    main()
