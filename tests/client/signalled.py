"""Runs a signal handler at drawn points of client calls: ``signalled.py HANDLER COUNT SEED``.

A point is a place in the main thread where Python can run a handler. After each, the client is
closed, and all its threads and sockets must go. Prints the number of points that were reached.
"""

import faulthandler
import gc
import os
import random
import signal
import stat
import sys
import threading
import time
from contextlib import suppress

import grpc

from kvstore.client import Client
from kvstore.pb import rpc_pb2

HANGS_S = 60


class Program:
    """One use of each kind of call, on objects that a handler shares with the main thread."""

    def __init__(self):
        self.etcd, self.key = Client(timeout_s=None, dial_timeout_s=HANGS_S), os.urandom(8).hex()
        self.mirror, self.lease = self.etcd.mirror(self.key), self.etcd.lease(600)
        self.queue = self.etcd.queue(f"queue-{self.key}")

    def use_mirror(self, key):
        self.etcd.put(key, "1")
        assert self.mirror.wait_for(lambda: key in self.mirror)
        assert self.mirror.copy()[key] == self.mirror[key] == "1"

    def use_lease(self, _):
        self.lease.renew()

    def use_queue(self, key):
        self.queue.put(key)

    def use_lock(self, key):
        with self.etcd.lock(key, ttl=600) as lock:
            lock.put(key)

    def use_watches(self, key):
        with self.etcd.events(key) as events:
            responses = self.etcd.watch(key)
            next(responses)
            self.etcd.put(key, "2")
            assert next(events).value == "2" and next(responses).events

    def use_raw_stream(self, key):
        request = rpc_pb2.WatchRequest(create_request={"key": key.encode()})
        stream = self.etcd.call("Watch/Watch", iter([request]))
        assert next(stream).created
        stream.cancel()

    def use_another_client(self, key):
        with Client(timeout_s=None, dial_timeout_s=HANGS_S) as other:
            other.namespace("inner/").get(key)

    def call_all(self):
        for use in USES:
            use(self, f"{self.key}-handler")

    def close(self):
        self.etcd.close()

    def interrupt(self):
        raise KeyboardInterrupt


USES = [method for name, method in vars(Program).items() if name.startswith("use_")]


def run(use, handler, point):
    """Signal at a point, and return all that were passed."""
    program, passed = Program(), {}

    def note(frame, event, _):
        if event in ("call", "c_return"):
            passed[here := (frame.f_code, frame.f_lasti)] = None
            if here == point:
                sys.setprofile(None)
                signal.raise_signal(signal.SIGTERM)

    signal.signal(signal.SIGTERM, lambda *_: handler(program))
    expected = {Program.close: grpc.RpcError, Program.interrupt: KeyboardInterrupt}
    with suppress(expected.get(handler, ())):
        try:
            sys.setprofile(note)
            use(program, program.key)
        finally:
            sys.setprofile(None)
    if handler is Program.interrupt:
        use(program, f"{program.key}-afterwards")
    program.close()
    return passed


def sockets():
    found = set()
    for number in map(int, os.listdir("/dev/fd")):
        with suppress(OSError):
            if stat.S_ISSOCK(os.fstat(number).st_mode):
                found.add(number)
    return found


def main(name, count, seed):
    gc.freeze()
    faulthandler.dump_traceback_later(HANGS_S, exit=True)
    before, reached = sockets(), 0
    points = [(use, point) for use in USES for point in run(use, None, None)]
    for use, point in random.Random(seed).sample(points, min(int(count), len(points))):
        print(use.__name__, *point, file=sys.stderr, flush=True)
        faulthandler.dump_traceback_later(HANGS_S, exit=True)
        reached += point in run(use, getattr(Program, name), point)
        while threading.active_count() > 1 or sockets() - before:
            gc.collect()
            time.sleep(0.005)
    print(reached)


if __name__ == "__main__":
    main(*sys.argv[1:])
