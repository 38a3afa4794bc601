"""``kvstore endpoint health | status | hashkv``: queries all endpoints concurrently."""

import contextlib
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Final, NamedTuple

from kvstore.cli import field_output
from kvstore.cli.actions import Action, Failed, Invocation, option, switch
from kvstore.cli.connection import explain
from kvstore.cli.global_flags import integer
from kvstore.cli.output import Table, as_lines, boolean, duration
from kvstore.cli.roll_call import Withheld, not_asked
from kvstore.client import Client, ClientError, PermissionDenied
from kvstore.pb import rpc_pb2
from kvstore.text.words import human_bytes


class _Probe(NamedTuple):
    """The latency of a linearizable read, and an error message or "", with a response's header."""

    took_s: float
    error: str
    header: rpc_pb2.ResponseHeader | None = None


_STATUS_HEADER: Final = (
    "endpoint",
    "ID",
    "version",
    "db size",
    "is leader",
    "is learner",
    "raft term",
    "raft index",
    "raft applied index",
    "errors",
)


def _query_each[T: _Probe | rpc_pb2.StatusResponse | rpc_pb2.HashKVResponse](
    call: Invocation, query: Callable[[Client], T]
) -> list[tuple[str, T | str]]:
    """Return each endpoint's result or its error message, and an error for each missed member."""

    def attempt(client: Client, endpoint: str) -> T | str:
        try:
            call.wait_for(client, endpoint)
            return query(client)
        except ClientError as error:
            return explain(error, endpoint).partition("\n")[0]

    endpoints = call.endpoints(all_members=call.options.cluster)
    threads = ThreadPoolExecutor(max(len(endpoints), 1))
    call.callback(threads.shutdown)  # runs after the clients close, which ends their calls
    results = threads.map(attempt, map(call.client_of, endpoints), endpoints)
    found = list(zip(endpoints, results, strict=True))
    responders = {
        endpoint: None if isinstance(result, str) or not result.header else result.header.member_id
        for endpoint, result in found
    }
    return [*found, *not_asked(call, responders)]


def _collect_responses[T: _Probe | rpc_pb2.StatusResponse | rpc_pb2.HashKVResponse](
    call: Invocation, what: str, query: Callable[[Client], T]
) -> tuple[list[tuple[str, T]], bool]:
    """Report each failure. Return the responses, and whether all endpoints responded."""
    call.check_login()
    results = _query_each(call, query)
    responses = []
    for endpoint, result in results:
        if isinstance(result, str):
            sys.stderr.write(f"Failed to get the {what} of endpoint {endpoint} ({result})\n")
        else:
            responses.append((endpoint, result))
    return responses, len(responses) == len(results)


def _status(call: Invocation) -> None:
    responses, complete = _collect_responses(call, "status", Client.status)
    rows = [
        (
            endpoint,
            f"{s.header.member_id:x}",
            s.version,
            human_bytes(s.dbSize),
            boolean(s.leader == s.header.member_id),
            boolean(s.isLearner),
            str(s.raftTerm),
            str(s.raftIndex),
            str(s.raftAppliedIndex),
            ", ".join(s.errors),
        )
        for endpoint, s in responses
    ]
    table = Table(_STATUS_HEADER, rows)
    records = [{"Endpoint": e, "Status": s} for e, s in responses]
    fields = (line for response in responses for line in field_output.of_status(*response))
    call.show(as_lines(table), records, table, fields=fields)
    if not complete:
        raise Failed("")


def _hash_kv(call: Invocation) -> None:
    responses, complete = _collect_responses(
        call, "hash", lambda client: client.hash_kv(call.options.rev)
    )
    table = Table(("endpoint", "hash"), [(e, str(found.hash)) for e, found in responses])
    records = [{"Endpoint": e, "HashKV": h} for e, h in responses]
    fields = (line for response in responses for line in field_output.of_hash(*response))
    call.show(as_lines(table), records, table, fields=fields)
    if not complete:
        raise Failed("")


def _probe(client: Client) -> _Probe:
    began = time.monotonic()
    with contextlib.suppress(PermissionDenied):  # this error also proves that there is a leader
        client.get("health")
    took = time.monotonic() - began
    try:
        listed = client.list_alarms()
    except ClientError:
        return _Probe(took, "Unable to fetch the alarm list")
    names = [rpc_pb2.AlarmType.Name(each.alarm) for each in listed.alarms]
    return _Probe(took, f"Active Alarm(s): {' '.join(names)} " if names else "", listed.header)


def _health(call: Invocation) -> None:
    began = time.monotonic()
    records = []
    rows = []
    lines = []
    fields: list[str] = []
    try:
        results = _query_each(call, _probe)
    except Failed as failure:  # even a failed login means only that the cluster is unhealthy
        raise Failed(str(failure)) from None
    for endpoint, result in results:
        if isinstance(result, str):
            took = duration(time.monotonic() - began)
            error = result
        else:
            took = duration(result.took_s)
            error = result.error
        record = {"endpoint": endpoint, "health": not error, "took": took}
        records.append(record | ({"error": error} if error else {}))
        rows.append((endpoint, boolean(not error), took, error))
        fields += field_output.of_health(endpoint, took, error)
        if not error:
            lines.append(f"{endpoint} is healthy: successfully committed proposal: took = {took}")
        elif call.options.write_out == "simple" and isinstance(result, Withheld):
            sys.stderr.write(f"{endpoint} was {result}\n")
        elif call.options.write_out == "simple":
            sys.stderr.write(f"{endpoint} is unhealthy: failed to commit proposal: {error}\n")
    table = Table(("endpoint", "health", "took", "error"), rows)
    call.show("\n".join(lines), records, table, fields=fields)
    withheld = [result for _, result in results if isinstance(result, Withheld)]
    if len(lines) + len(withheld) < len(rows):
        raise Failed("unhealthy cluster")
    if withheld:
        raise Failed("the health of some members is unknown")


CLUSTER: Final = switch("--cluster", text="use all endpoints in the cluster's member list")

ACTIONS: Final = {
    "endpoint health": Action(
        _health,
        "",
        "Check that each endpoint serves reads, and that no alarm is raised.",
        (CLUSTER,),
        ignores_surplus=True,
    ),
    "endpoint status": Action(
        _status,
        "",
        "Print each endpoint's role, database size and position in the Raft log.",
        (CLUSTER,),
        ignores_surplus=True,
    ),
    "endpoint hashkv": Action(
        _hash_kv,
        "",
        "Print a hash of each endpoint's keys and history. Hashes taken at the same revision must"
        " be equal.",
        (CLUSTER, option("--rev", type=integer, default=0, text="hash up to this revision")),
        long_running=True,
        ignores_surplus=True,
    ),
}
