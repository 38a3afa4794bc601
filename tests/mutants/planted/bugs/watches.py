"""Bugs of watches."""

import os
import signal
from typing import Any

from kvstore.api.errors import PERMISSION_DENIED, EtcdError
from kvstore.server.services import watch
from kvstore.server.services.callers import Callers
from kvstore.server.watch import encoding, unsynced
from kvstore.server.watch.queue import Reply
from kvstore.server.watch.stream import WatchStream
from tests.mutants.patches import Patches
from tests.mutants.planted.registry import bug


@bug("14547", draw=1, users=True)
def stale_token_of_a_watch_called_not_permitted(patch: Patches) -> None:
    """Every refusal of a caller reads "permission denied", so no client logs in again."""

    @patch.around(watch, "refusal")
    def refusal(original: Any, error: EtcdError) -> Any:
        return original(EtcdError(PERMISSION_DENIED))


@bug("14563", draw=1, users=True)
def refused_watch_ends_watch_zero(patch: Patches) -> None:
    """The refusal of a caller has the requested id, usually 0, and silences the watch with it."""
    requested_ids: list[int] = []

    @patch.around(Callers, "check_watch")
    async def check(original: Any, callers: Callers, call: Any, request: Any) -> Any:
        try:
            return await original(callers, call, request)
        except EtcdError:
            requested_ids.append(request.create_request.watch_id)  # `refuse` follows at once
            raise

    @patch.around(WatchStream, "refuse")
    def refuse(original: Any, stream: WatchStream, reason: str, term: int) -> None:
        if not requested_ids:
            original(stream, reason, term)
            return
        watch_id, hub = requested_ids.pop(), stream._hub
        if (watcher := stream.watchers.pop(watch_id, None)) is not None:
            hub.unregister(watcher)
            stream.ended.add(watch_id)
        hub.note_term(term)
        flags = encoding.CREATED + encoding.CANCELED + encoding.cancel_reason(reason)
        reply = hub.header(hub.store_revision) + flags + encoding.watch_id(watch_id)
        stream.push(None, reply, Reply.CANCELLED)


@bug("13541", draw=1)
def catching_up_reads_an_unmapped_file(patch: Patches) -> None:
    """A watch's history is decoded from mapped memory, which a defragmentation may take away."""

    @patch.around(unsynced, "read_slice")
    def read_slice(original: Any, store: Any, *rest: Any) -> Any:
        mapping, steps = store.backend._env, original(store, *rest)
        try:
            while store.backend._env is mapping:
                next(steps)
                yield
        except StopIteration as end:
            return end.value
        finally:
            steps.close()
        os.kill(os.getpid(), signal.SIGSEGV)


@bug("11758", draw=2, users=True)
def refused_watch_ends_the_reading_of_requests(patch: Patches) -> None:
    """After it has refused a caller, the server ignores all further requests on that stream."""
    reasons: set[str] = set()
    ignored: set[WatchStream] = set()

    @patch.around(watch, "refusal")
    def refusal(original: Any, error: EtcdError) -> Any:
        reasons.add(reason := original(error))
        return reason

    @patch.around(WatchStream, "refuse")
    def refuse(original: Any, stream: WatchStream, reason: str, term: int) -> None:
        if stream not in ignored:
            original(stream, reason, term)
        if reason in reasons:
            ignored.add(stream)

    def take_request(original: Any, stream: WatchStream, *rest: Any, **named: Any) -> None:
        if stream not in ignored:
            original(stream, *rest, **named)

    for name in ("create", "cancel", "progress"):
        patch.around(WatchStream, name)(take_request)
