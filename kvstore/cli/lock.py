"""``kvstore lock`` and ``kvstore elect``. SIGINT and SIGTERM release the lock or resign."""

import argparse
import contextlib
import math
import os
import signal
import subprocess
from collections.abc import Callable
from typing import Final

from kvstore.cli import child, keeper
from kvstore.cli.actions import Action, BadArguments, Failed, Flag, Invocation, option, switch
from kvstore.cli.global_flags import integer
from kvstore.cli.key_output import as_text
from kvstore.cli.output import ignore_unstarted_calls
from kvstore.cli.work import Work
from kvstore.client import Lock
from kvstore.client.lock import is_contender
from kvstore.client.loss import TRUSTED
from kvstore.system.console import encode_word
from kvstore.system.stop_signals import EXIT_BY_SIGNAL, on_signals
from kvstore.text import quantities

CHECK_S: Final = 0.05
"""Time between two checks of the lock while a command runs."""
MAX_GRACE_S: Final = 1.0
"""Most time between SIGTERM and SIGKILL. If the key was deleted, another holder may already run."""


def _interrupt(_: int) -> None:
    ignore_unstarted_calls()
    raise KeyboardInterrupt


def _name(call: Invocation) -> bytes:
    if not call.words[0]:
        raise BadArguments("the name must not be empty")
    return encode_word(call.words[0])


def _acquire(call: Invocation, wait: Callable[[], Lock]) -> Lock:
    call.enter_context(on_signals(_interrupt))
    try:
        return call.enter_context(wait())
    except KeyboardInterrupt:
        raise Failed("context canceled") from None


def _hold(call: Invocation, lock: Lock) -> None:
    with contextlib.suppress(KeyboardInterrupt):
        response = lock.get(lock.key)
        call.show(as_text(response, call.options), response)
        lock.lost.wait()
        raise Failed(f"session expired: {lock.lost.reason}")


def _lock(call: Invocation) -> None:
    name = _name(call)
    command = call.words[1:]
    work = _prepare_work() if command else None  # refuse before waiting for the lock
    lock = _acquire(call, lambda: call.client.lock(name, ttl=call.options.ttl))
    if work is None:
        return _hold(call, lock)
    variables = {"ETCD_LOCK_KEY": encode_word(lock.key), "ETCD_LOCK_REV": b"%d" % lock.revision}
    code = _run(work, command, variables, lock)
    if lock.lost:
        raise Failed(f"the lock was lost while the command ran: {lock.lost.reason}")
    if code > 0:
        raise Failed("", code)  # the keeper has said why
    if code < 0:
        raise Failed(child.failure(code), EXIT_BY_SIGNAL - code)
    return None


def _prepare_work() -> Work:
    try:
        return Work()
    except OSError as error:
        raise Failed(
            f"processes cannot be listed ({error}). The command was not started, because its"
            " children could outlive the lock. On Linux, mount /proc"
        ) from None


def _run(work: Work, command: list[str], variables: dict[str, bytes], lock: Lock) -> int:
    """Run a command under a `keeper`. Once the work has ended, return the keeper's exit code."""
    signals: list[int] = []
    loss = lock._async._loss
    # The lease lasts a little longer than it is trusted. Use half of that time, and keep the rest.
    grace_s = min((1 - TRUSTED) * lock.lease.ttl / 2, MAX_GRACE_S)
    told = None
    # Install the handlers first, so that a signal during the start cannot release the lock.
    with on_signals(signals.append), keeper.start(command, grace_s, variables) as process:
        work.child = process
        while work.child_runs():
            until = -math.inf if lock.lost else loss.deadline
            if until != told:
                keeper.send(process, keeper.Order(until))
                told = until
            while signals:
                # Forward stop signals. The terminal already sends Ctrl-C to the command.
                number = signals.pop()
                forwards = number == signal.SIGTERM or (os.getpid() == 1 and not os.isatty(0))
                keeper.send(process, keeper.Order(until, True, number if forwards else 0))
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(CHECK_S)
        if process.returncode < 0:  # the keeper was killed, and has left its work to this process
            work.end(grace_s)
            while work.may_run() and not lock.lost.wait(keeper.LEFTOVERS_S):
                pass  # another user's process cannot be ended, so keep the lock for it
        return process.returncode


def _elect(call: Invocation) -> None:
    name = _name(call)
    proposal = call.words[1:]
    if call.options.listen == bool(proposal):
        raise BadArguments("give either a proposal or -l")
    election = call.client.election(name, ttl=call.options.ttl)
    if proposal:
        return _hold(call, _acquire(call, lambda: election.campaign(encode_word(proposal[0]))))
    shown = None
    with on_signals(_interrupt), contextlib.suppress(KeyboardInterrupt):
        for _ in election.observe():
            first = call.client.get(
                name + b"/", prefix=True, sort_target="CREATE", sort_order="ASCEND", limit=1
            )
            if first.kvs and is_contender(first.kvs[0], name) and first.kvs[0] != shown:
                shown = first.kvs[0]
                call.show(as_text(first, call.options), first)
    return None


def _seconds(text: str) -> int:
    if text.endswith(("s", "m", "h")):
        return quantities.whole_seconds(text)
    if (seconds := integer(text)) <= 0:
        raise argparse.ArgumentTypeError(f"{text!r} is not a whole number of seconds above 0")
    return seconds


def _ttl(default: int) -> Flag:
    text = f"TTL of the session's lease, in seconds (default: {default})"
    return option("--ttl", type=_seconds, default=default, text=text)


ACTIONS: Final = {
    "lock": Action(
        _lock,
        "NAME [COMMAND...]",
        "Acquire a lock, print its key, and hold the lock until Ctrl-C. If COMMAND is given, run it"
        " under the lock instead, with ETCD_LOCK_KEY and ETCD_LOCK_REV in its environment. Write"
        " -- before a command that has flags. If the lock is lost or this process dies, COMMAND and"
        " its children are ended. The lock of a dead process is held until its lease expires. A"
        " second process, the keeper, is the parent of COMMAND. If the keeper is killed, COMMAND"
        " and its children are ended before the lock is released. That needs Linux, and fails if"
        " both processes are killed at once. On Linux, COMMAND is refused without /proc, which may"
        " have the options hidepid and subset.",
        (_ttl(10),),
    ),
    "elect": Action(
        _elect,
        "NAME [PROPOSAL]",
        "Campaign in an election. Once elected, print the key and the proposal, and lead until"
        " Ctrl-C. If this process dies, it remains the leader until its lease expires.",
        (switch("-l", "--listen", text="print each new leader instead of campaigning"), _ttl(60)),
    ),
}
