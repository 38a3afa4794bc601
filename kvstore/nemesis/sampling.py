"""Record each member's status during a run, for the report and for `checkers.terms`."""

import asyncio
import contextlib
import json
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final

import grpc

from kvstore.cluster.cluster import Cluster
from kvstore.cluster.credentials.rpc_errors import error_text
from kvstore.cluster.members import probes
from kvstore.cluster.processes.launch import NotInTime
from kvstore.cluster.recording.records import Sample
from kvstore.nemesis.run_log import RunLog

SAMPLE_S: Final = 0.5


async def sample_forever(
    cluster: Cluster, recorder: RunLog[Any], *, in_detail: bool = False
) -> None:
    """Record a `Sample` of the voters every `SAMPLE_S` until cancelled. Bypasses client proxies."""
    read = _details if in_detail else _status
    loop = asyncio.get_running_loop()
    # Use a separate pool: hanging status calls would delay the faults in the default executor.
    with ThreadPoolExecutor(len(cluster.members) + 1, "sample") as threads:
        while True:
            now = recorder.now()
            voters = [i for i in cluster.numbers if not cluster.members[i].learner]
            statuses = [loop.run_in_executor(threads, read, cluster, i) for i in voters]
            names = [cluster.members[i].name for i in voters]
            members = dict(zip(names, await asyncio.gather(*statuses), strict=True))
            recorder.records.append(Sample(now, members))
            await asyncio.sleep(SAMPLE_S - (recorder.now() - now) / 1e9)


def _status(cluster: Cluster, number: int) -> dict[str, object]:
    try:
        status = cluster.status(number, SAMPLE_S)
    except grpc.RpcError as error:
        return {"error": error_text(error)}
    except NotInTime as error:  # it has just become a learner, and no leader could give a token
        return {"error": str(error)}
    return {
        "leader": f"{status.leader:x}",
        "id": f"{status.header.member_id:x}",
        "term": status.raftTerm,
        "revision": status.header.revision,
        "applied": status.raftAppliedIndex,
    }


def _details(cluster: Cluster, number: int) -> dict[str, object]:
    """Return the status, with the log file's size and Raft's state if the server reports it."""
    fields = _status(cluster, number)
    with contextlib.suppress(OSError):
        fields["log_bytes"] = cluster.members[number].log_path.stat().st_size
    with contextlib.suppress(ValueError, KeyError, TypeError):
        raft = json.loads(probes.http_get(cluster, number, "/debug/vars", SAMPLE_S))["raft.status"]
        fields["raft"] = {name: raft[name] for name in ("id", "term", "vote", "lead")}
    return fields
