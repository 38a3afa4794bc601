"""Watches of every form, which stay open through the episode's fault."""

from typing import Final

from jepsen.episodes.draws.base import Draws, Fields, RequestKind
from jepsen.episodes.session import UNKNOWN_TOKEN
from jepsen.episodes.watches import Watches
from kvstore.cluster.processes.server_version import is_kvstore


def _fields(draws: Draws) -> Fields:
    newest = draws.state.store.revision
    starts = [0] * 8 + [draws.revision()] * 8 + [newest + 2, newest + 5, newest + 1000]
    # Older releases of etcd accept a negative revision, and no document forbids that.
    starts.append(-1 if is_kvstore(draws.session.cluster.program) else 0)
    fields = draws.interval() if draws.chance(0.95) else {"range_end": draws.pick((b"", b"\0"))}
    return fields | {
        "start_revision": draws.pick(starts),
        "prev_kv": draws.chance(0.5),
        "filters": draws.pick(([], [], [], [], ["NOPUT"], ["NODELETE"])),
        "progress_notify": draws.chance(0.3),
        "fragment": draws.chance(0.3),
        "watch_id": draws.pick((0, 0, 0, 1, 7)),
    }


def watch(draws: Draws, member: int | None = None) -> None:
    """Open a stream with one to three watches."""
    member = draws.member() if member is None else member
    as_json = draws.as_json()
    caller, token = ("", UNKNOWN_TOKEN) if draws.chance(0.1) else (draws.caller(0.5), "")
    watches = Watches(draws.session, member, caller, token=token, as_json=as_json)
    draws.watches.append(watches)
    for _ in range(1 if as_json else draws.pick((1, 2, 3))):
        draws.session.steps.append(watches.create(**_fields(draws)))


KINDS: Final = (RequestKind("watch", watch, 3),)
