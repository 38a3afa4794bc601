"""Describes a call's request and outcome in one line."""

from typing import Final

from kvstore.api.sentences import listed, request_words, result_words
from kvstore.cluster.recording.calls import OK, OPEN, VERBS, Call, Watch
from kvstore.cluster.recording.run import Change
from kvstore.cluster.recording.unanswered import UnansweredWrite
from kvstore.text.words import count, duration, keys_words, printable, quoted

MAX_LINE: Final = 400
MAX_KEY: Final = 100


def describe(call: Call, *, opened: bool = False, write: UnansweredWrite | None = None) -> str:
    """Return a call and its outcome as one line of text. `write` is its unreported effect."""
    where = f"on {call.member}" if call.member else ""
    what = printable(request_text(call), MAX_LINE) or printable(call.key, MAX_KEY)
    request = " ".join(filter(None, (printable(call.method, MAX_KEY), what, printable(where))))
    if opened:
        return f"{request} opens"
    made = f"revision {call.revision}" if call.revision else ""
    answered = call.code in (OK, OPEN) or bool(call.watches)
    # If a watch broke, the client's cancelling is only a consequence, so omit that message.
    message = "" if call.given_up and any(each.broken for each in call.watches) else call.message
    response = printable(response_text(call), MAX_LINE) if answered else ""
    details = [printable(message, 200), response]
    if write is not None:
        later = " later" if write.late_ns else ""
        details.append(f"but applied{later} as revision {write.revision}{_doubt(write)}")
    else:
        details.append(made if call.code == OK or not made else f"but applied as {made}")
    response = ": ".join(filter(None, [call.code, ", ".join(filter(None, details))]))
    faults = ", ".join(dict.fromkeys(hit.fault for hit in call.hits))
    hit = f", hit by {faults}" if faults else ""
    return f"{request} → {response}{hit} ({duration(max(0, call.end - call.start))})"


def late(write: UnansweredWrite) -> str:
    """Return what a write did after its call had ended, as one line of text."""
    what = listed(map(changed, write.changes), len(write.changes))
    ending = "its caller gave up" if write.call.given_up else "its call had failed"
    when = f"applied {duration(write.late_ns)} after {ending}, at revision {write.revision}"
    newer = write.overwritten
    overwrite_note = f", over the newer write of revision {newer.revision}" if newer else ""
    return f"{what}: {when}{overwrite_note}{_doubt(write)}"


def changed(change: Change) -> str:
    key = quoted(change.key)
    return f"deletes {key}" if change.value is None else f"writes {key} = {change.value}"


def _doubt(write: UnansweredWrite) -> str:
    others = [f"{count(write.rivals, 'other call')} without an answer"] if write.rivals else []
    if write.may_be_expiry:
        others.append("the lease's expiry")
    return f" ({' or '.join(others)} could have done the same)" if others else ""


def request_text(call: Call) -> str:
    """Return what a call compares, reads and writes, or "" for other kinds of call."""
    if call.method in VERBS:
        return call.key.decode(errors="backslashreplace") + "".join(map(_start, call.watches))
    if call.request is not None:
        return request_words(call.request)
    if call.watches:
        return listed(map(_watch, call.watches), len(call.watches))
    if call.method == "LeaseGrant" and call.ttl is not None:
        return f"for {call.ttl} s"
    leases = dict.fromkeys([each.lease for each in call.renewals] or filter(None, [call.lease]))
    return listed((f"lease {lease:x}" for lease in leases), len(leases))


def response_text(call: Call) -> str:
    """Return the content of a response, or "" if it only says that the call succeeded."""
    if call.holder:
        return f"held by {call.holder} for {call.ttl} s"
    if call.method == "list" and call.read_at:
        return f"at revision {call.read_at}"
    if call.method == "LeaseGrant":
        return f"lease {call.lease:x}" if call.lease else ""
    if call.method == "LeaseTimeToLive" and call.ttl is not None:
        return f"{call.ttl} s left" if call.ttl >= 0 else "it has ended"
    if call.renewals:
        ending = ", and the lease had ended" if call.renewals[-1].ttl == 0 else ""
        return count(len(call.renewals), "renewal") + ending
    results = [*map(result_words, call.operations()), *map(_sent, call.watches)]
    return listed(filter(None, results), sum(map(bool, results)))


def _watch(watch: Watch) -> str:
    return keys_words(*watch.span) + _start(watch)


def _start(watch: Watch) -> str:
    selected = " with a selector" if any(watch.selector) else ""
    start = f" from revision {watch.start_revision}" if watch.start_revision else ""
    return selected + start


def _sent(watch: Watch) -> str:
    sent = f"events up to revision {watch.last}" if watch.last >= watch.first > 0 else "no event"
    return f"{sent}, then {watch.ending}" if watch.broken else sent
