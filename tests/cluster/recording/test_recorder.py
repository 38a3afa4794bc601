"""A recording is one consistent snapshot, although the clock runs while it is taken."""

import itertools

from kvstore.cluster.proxies.rpcs.record import Record
from kvstore.cluster.recording.recorder import Recorder
from kvstore.cluster.recording.run import Process, Reach
from kvstore.pb import rpc_pb2


def test_an_open_watch_lasts_until_the_end_of_the_recording():
    recorder = Recorder(itertools.count().__next__)
    Record(recorder, "program", "m0", "Watch").watch(rpc_pb2.WatchCreateRequest(key=b"a"))
    calls = recorder.calls()
    recording = recorder.recording(calls, [Process("program")], [], lambda _: Reach.DATA, (), None)
    [stream] = recording.processes[0].calls
    assert stream.end == stream.watches[0].end == recording.end
