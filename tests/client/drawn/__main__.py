"""Inflicts faults at drawn points of the client: ``python -m tests.client.drawn FAULT COUNT``.

It uses the cluster of the ``ETCDCTL_`` variables. After each fault, another thread's call must
succeed, and another process must get the lock. Prints each case that fails or hangs, and then how
many of the cases reached their point. With an earlier release on PYTHONPATH, it tests that release.
"""

import argparse
import faulthandler
import gc
import logging
import os
import random
import subprocess
import sys
import threading
import time
import traceback
import warnings

from kvstore.client import Client
from tests.client.drawn.faults import FAULTS
from tests.client.drawn.operations import PATIENT

PROGRAM = [sys.executable, "-P", "-m", "tests.client.drawn"]
RIVAL = """
import sys
from kvstore.client import Client
with Client(timeout_s=None, dial_timeout_s=60) as etcd:
    for line in sys.stdin:
        name, wait_s = line.split()
        try:
            etcd.lock(name, timeout_s=float(wait_s)).release()
            print("free", flush=True)
        except TimeoutError:
            print("held", flush=True)
"""


class Rival:
    """Another process, which takes locks."""

    def __init__(self, process, wait_s):
        self._process = process
        self._wait_s = wait_s

    def __call__(self, name):
        print(name, self._wait_s, file=self._process.stdin, flush=True)
        assert self._process.stdout.readline() == "free\n", "another process cannot get the lock"


class Errors(logging.Handler):
    """Collects what the client logs as an error, and what threads and finalizers raise."""

    def __init__(self):
        super().__init__(logging.ERROR)
        self.found = []

    def emit(self, record):
        self.found.append(self.format(record))

    def note_exception(self, failure):
        self.found.append("".join(traceback.format_exception(failure.exc_value)))


def wait_for_threads_to_end():
    """Bounded by the limit of the case."""
    while any(each.name.startswith("kvstore.client") for each in threading.enumerate()):
        time.sleep(0.002)
        Client(**PATIENT).close()  # ends idle workers sooner


def run_cases(options):
    """Print each case before it runs. Stop at the first failure, which may have broken grpcio."""
    errors = Errors()
    logging.getLogger("kvstore.client").addHandler(errors)
    threading.excepthook = errors.note_exception
    sys.unraisablehook = errors.note_exception
    # An exception can come between the creation of a coroutine and its first step.
    warnings.filterwarnings("ignore", "coroutine .* was never awaited")
    gc.collect()
    gc.freeze()
    gc.disable()
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    rival = subprocess.Popen([sys.executable, "-P", "-c", RIVAL], **pipes)
    fault = FAULTS[options.fault](Rival(rival, options.limit / 2))
    for number in range(options.first, options.count):
        faulthandler.dump_traceback_later(options.limit, exit=True)
        print("drawing", number, flush=True)
        description, run = fault.case(random.Random(f"{options.seed}/{number}"))
        print("running", number, description, flush=True)
        try:
            is_reached = run()
            gc.collect()
            wait_for_threads_to_end()
            assert not errors.found, errors.found[0]
        except BaseException:
            traceback.print_exc()
            os._exit(1)
        print("reached" if is_reached else "missed", number, flush=True)
    rival.communicate()


def supervise(options):
    """Run the cases in a child process, and in a new one after each failure."""
    reached = failed = 0
    first = 0
    while first < options.count and failed < options.max_failures:
        command = [*PROGRAM, *sys.argv[1:], f"--first={first}"]
        done = subprocess.run(command, stdout=subprocess.PIPE, text=True)
        lines = done.stdout.splitlines()
        reached += sum(line.startswith("reached") for line in lines)
        first = int(lines[-1].split()[1]) + 1
        if done.returncode:
            failed += 1
            print(f"exit code {done.returncode} after: {lines[-1]}", flush=True)
    print(f"{first} cases, {reached + failed} reached their point, {failed} failed")
    return bool(failed)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("fault", choices=FAULTS)
    parser.add_argument("count", type=int)
    parser.add_argument("--seed", default="1")
    parser.add_argument("--limit", type=float, default=60, help="seconds until a case hangs")
    parser.add_argument("--max-failures", type=int, default=3)
    parser.add_argument("--first", type=int, help=argparse.SUPPRESS)
    options = parser.parse_args()
    return supervise(options) if options.first is None else run_cases(options)


sys.exit(main())
