"""``kvstore lock`` and ``kvstore elect``. SIGINT and SIGTERM release the lock or resign."""

from __future__ import annotations

import argparse
import contextlib
import os
import signal
import subprocess
import sys
from collections.abc import Callable
from typing import Final

from kvstore.cli import child
from kvstore.cli.actions import Action, BadArguments, Failed, Flag, Invocation, option, switch
from kvstore.cli.global_flags import integer
from kvstore.cli.key_output import as_text
from kvstore.cli.output import ignore_unstarted_calls
from kvstore.client import Lock
from kvstore.system.console import encode_word
from kvstore.system.stop_signals import EXIT_BY_SIGNAL, on_signals
from kvstore.text import quantities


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
    lock = _acquire(call, lambda: call.client.lock(name, ttl=call.options.ttl))
    if not command:
        return _hold(call, lock)
    variables = {"ETCD_LOCK_KEY": encode_word(lock.key), "ETCD_LOCK_REV": b"%d" % lock.revision}
    if code := _run(command, variables, lock):
        raise Failed(child.failure(code), code if code > 0 else EXIT_BY_SIGNAL - code)
    if lock.lost:
        raise Failed(f"the lock was lost while the command ran: {lock.lost.reason}")
    return None


def _run(command: list[str], variables: dict[str, bytes], lock: Lock) -> int:
    """Run a command to its end, and return its exit code. Warn if it goes on without the lock."""
    signals: list[int] = []
    warned = False
    # Install the handlers first, so that a signal during the start cannot release the lock.
    with on_signals(signals.append):
        process = child.start(command, variables)
        while True:
            while signals:
                # Forward stop signals. The terminal already sends Ctrl-C to the command.
                number = signals.pop()
                if number == signal.SIGTERM or (os.getpid() == 1 and not os.isatty(0)):
                    process.send_signal(number)
            if lock.lost and not warned:
                warned = True
                why = lock.lost.reason
                sys.stderr.write(f"Warning: the lock is lost, but the command still runs: {why}\n")
            with contextlib.suppress(subprocess.TimeoutExpired):
                return process.wait(child.CHECK_S)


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
            if first.kvs and first.kvs[0] != shown:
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
        " -- before a command that has flags. If this process dies, the lock is held until its"
        " lease expires.",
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
