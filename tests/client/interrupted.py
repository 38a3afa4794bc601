"""Interrupts a program at drawn points: ``interrupted.py ENDPOINT PROGRAM COUNT SEED``.

A point is a place in the main thread where Python can run a signal handler: the start of a
function, or the return of one in C. Each of COUNT drawn points gets a forked process. Prints a line
for each process that hangs or fails, and then the number of those that were interrupted.
"""

import faulthandler
import os
import random
import signal
import sys
from contextlib import suppress

from kvstore.client import Client

HANGS_S = 30
NOT_REACHED = 77


def watch(etcd, key):
    revision = etcd.put(key, "1").header.revision
    for _ in etcd.watch(key, start_revision=revision):
        break


def events(etcd, key):
    with etcd.events(key) as watcher:
        etcd.put(key, "1")
        next(watcher)


def waiting_lock(etcd, key):
    with etcd.lock(key, ttl=5), suppress(TimeoutError):
        etcd.lock(key, ttl=5, timeout_s=0.02)


def snapshot(etcd, _):
    for _ in etcd.snapshot():
        pass


PROGRAMS = {each.__name__: each for each in (watch, events, waiting_lock, snapshot)}


def run(endpoint, program, point, report):
    """Run a program, and report the number of points that it passed.

    After Ctrl-C at an even point it goes on and closes its client. At an odd one it just exits.
    """
    passed, key = 0, f"key-{os.getpid()}"

    def count(_frame, event, _argument):
        nonlocal passed
        if event in ("call", "c_return") and (passed := passed + 1) == point:
            sys.setprofile(None)
            signal.raise_signal(signal.SIGINT)

    etcd = Client([endpoint], timeout_s=HANGS_S)
    other = etcd.events(f"{key}-other")
    try:
        sys.setprofile(count)
        program(etcd, key)
        etcd.close()
        sys.setprofile(None)
    except KeyboardInterrupt:
        if point % 2:
            sys.exit()
    finally:
        report(passed)
    with etcd:
        if not etcd._async._connection.closed:
            etcd.put(f"{key}-other", "goes on")
            assert next(other).value == "goes on"


def in_child(endpoint, program, point):
    """Return a child's exit code, and the number of points that it passed."""
    source, sink = os.pipe()
    if not (pid := os.fork()):
        faulthandler.dump_traceback_later(HANGS_S, exit=True)
        run(endpoint, program, point, lambda passed: os.write(sink, b"%d" % passed))
        sys.exit()  # the end of the interpreter must not hang either
    os.close(sink)
    with open(source, "rb") as pipe:
        passed = int(pipe.read() or 0)
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]), passed


def main(endpoint, name, count, seed):
    code, points = in_child(endpoint, PROGRAMS[name], 0)
    assert code == 0
    interrupted = 0
    for point in random.Random(seed).sample(range(1, points), min(int(count), points - 1)):
        code, passed = in_child(endpoint, PROGRAMS[name], point)
        interrupted += passed == point
        if code:
            print(f"exit code {code} at point {point} of {points}", flush=True)
    print(interrupted)


if __name__ == "__main__":
    main(*sys.argv[1:])
