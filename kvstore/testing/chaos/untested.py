"""Finds a program that had no work, or could do none. Faults have then tested nothing."""

from collections import Counter
from collections.abc import Iterator

from kvstore.api.operations import READS, Action, Span
from kvstore.client import prefix_end
from kvstore.cluster.faults.calls import SCRATCH_KEY
from kvstore.cluster.recording.calls import OPEN, Call
from kvstore.cluster.recording.run import Recording, Role
from kvstore.testing.chaos.plan import LOAD
from kvstore.testing.checks.absence import PROBES
from kvstore.testing.checks.giving_up import NO_WORK, has_succeeded
from kvstore.testing.checks.run import Run
from kvstore.testing.checks.spans import NEVER, Use, Uses
from kvstore.testing.checks.verdict import Verdict
from kvstore.text.words import count, keys_words, printable, quoted


def no_call_succeeded(recording: Recording) -> str:
    """Return a clause if all of the program's calls failed, apart from health checks and logins."""
    calls = [call for call in _calls(recording) if call.method not in NO_WORK]
    worked = {call.method for call in calls if has_succeeded(call)}
    failed = [call for call in calls if call.method not in worked and call.code != OPEN]
    # Plain HTTP requests such as /version, whose method is their path, do not count as work.
    if not failed or any(not method.startswith("/") for method in worked) or recording.whole_from:
        return ""
    [((method, error), times)] = Counter(
        (c.method, c.message or c.code) for c in failed
    ).most_common(1)
    failure = f"{printable(method, 80)} failed {count(times, 'time')} with {printable(error, 200)}"
    return f"none of its calls succeeded: {failure}"


def load_missed(run: Run) -> str:
    """Return a clause if the load changed no key that the program reads or watches."""
    calls = _calls(run.recording)
    versions = [each for each in run.history.in_order if each.change.key != SCRATCH_KEY]
    changed = [each.change.key for each in versions if each.writer == LOAD]
    spans = list(dict.fromkeys(span for call in calls for span in _inputs(call)))
    if not any(process.calls for process in run.recording.processes if process.name == LOAD):
        # A load that makes no etcd calls may write through kube-apiserver or the program itself.
        changed = [each.change.key for each in versions]
        if not any(call.watches for call in calls):
            return ""
    inputs = Uses(Use(span, 0, 0) for span in spans)
    if run.since or any(inputs.first(Span(key), 0) < NEVER for key in changed):
        return ""
    example = quoted(changed[0]) if changed else "nothing"
    reads = keys_words(*spans[0]) if spans else "nothing"
    return (
        f"the load changed no key that it reads or watches: {example} changed, and the program"
        f" reads {reads}; correct --load, or leave it out"
    )


def service_idle(verdict: Verdict) -> str:
    """Return a clause unless a program that never exits was back at work after healing."""
    recording = verdict.run.recording
    healing = recording.healing or 0

    def is_at_work(call: Call) -> bool:
        if call.method == "LeaseKeepAlive":
            return any(each.ttl and each.time > healing for each in call.renewals)
        if call.watches:
            return any(watch.first and watch.end > healing for watch in call.watches)
        return call.method not in PROBES and call.end > healing and has_succeeded(call)

    if not any(map(is_at_work, _calls(recording))):
        return (
            "it neither exited nor made a successful call after healing; see whether it hangs, or"
            " if it calls rarely, raise --timeout"
        )
    if verdict.awaits_recovery:
        return "it had yet to recover from the last fault; raise --timeout, or pass --strict"
    return ""


def _calls(recording: Recording) -> list[Call]:
    copies = (each for each in recording.processes if each.role in (Role.PROGRAM, Role.SHARED))
    return [call for copy in copies for call in copy.calls]


def _inputs(call: Call) -> Iterator[Span]:
    """Yield the ranges whose keys can affect a call's result."""
    yield from (watch.span for watch in call.watches)
    yield from (compare.span for compare in call.compares())
    yield from (each.span for each in call.operations() if each.action in (*READS, Action.DELETE))
    if call.method in ("Lock", "Campaign", "Observe", "Leader"):
        yield Span(call.key, prefix_end(call.key))
