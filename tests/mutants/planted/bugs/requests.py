"""Bugs in how single requests are taken and answered."""

from typing import Any

from kvstore.api.errors import COMPACTED, EtcdError
from kvstore.pb import rpc_pb2
from kvstore.server.apply import applier, checks, txn
from kvstore.server.client_port.streams import RpcStream
from kvstore.server.client_port.websocket import Websocket
from kvstore.server.flags import settings
from kvstore.server.main.process import Server
from kvstore.server.services import maintenance
from tests.mutants.patches import Patches
from tests.mutants.planted.registry import bug, panic

LINE_BYTES = 64 << 10


@bug("12402", draw=1)
def websocket_ends_at_a_long_response(patch: Patches) -> None:
    @patch.around(Websocket, "write")
    async def write(original: Any, websocket: Websocket, data: bytes) -> None:
        if len(data) > LINE_BYTES:
            websocket._protocol.close()
        else:
            await original(websocket, data)


@bug("7889", draw=1)
def empty_operation_crashes(patch: Patches) -> None:
    """An operation without a request is accepted. Its missing response crashes the member asked."""

    @patch.around(checks, "_walk_branch")
    def walk(original: Any, ops: list[Any], *rest: Any) -> Any:
        filled = [op for op in ops if op.WhichOneof("request")]
        left, intervals, serializable, writes = original(filled, *rest)
        if len(filled) < len(ops):
            writes = writes or ([], [], [])  # it is not a range, so it goes through the log
        return left, intervals, serializable, writes

    empty_ops: list[Any] = []

    @patch.around(txn, "_plan")
    def plan(original: Any, *arguments: Any) -> Any:
        planned = yield from original(*arguments)
        empty_ops.extend(op for op in planned.ops if not op[0])
        return planned._replace(ops=[op for op in planned.ops if op[0]])

    @patch.around(txn, "response_budget")
    def response_budget(original: Any, answered: bool) -> Any:
        if empty_ops and answered:
            panic("nil pointer dereference")
        return original(answered)

    @patch.around(applier, "txn_steps")
    def txn_steps(original: Any, *arguments: Any) -> Any:
        empty_ops.clear()
        return original(*arguments)


@bug("16048", draw=1)
def hash_at_the_compact_revision_refused(patch: Patches) -> None:
    """HashKV calls the compact revision compacted, unless that compaction's hash is cached."""

    @patch.around(maintenance, "hash_kv_steps")
    def hash_kv_steps(original: Any, store: Any, revision: int) -> Any:
        is_cached = store.compaction_hashes.get(revision) is not None
        if 0 < revision == store.compact_revision and not is_cached:
            raise EtcdError(COMPACTED)
        return (yield from original(store, revision))


@bug("20790", draw=2)
def status_has_no_default_quota(patch: Patches) -> None:
    """Status repeats the quota's flag, in which 0 stands for the default."""
    flag_values: list[int] = []

    @patch.around(settings, "_quota")
    def quota(original: Any, flag_value: int) -> Any:
        flag_values.append(flag_value)
        return original(flag_value)

    @patch.around(maintenance.MaintenanceService, "status")
    def status(original: Any, *arguments: Any) -> bytes:
        response = rpc_pb2.StatusResponse.FromString(original(*arguments))
        response.dbSizeQuota = flag_values[-1]
        return response.SerializeToString()


@bug("8904", draw=2, tls=True)
def broken_tls_stream_is_ended_twice(patch: Patches) -> None:
    """If a stream breaks during both a send and a receive, each of them writes the final status."""
    client_urls: list[str] = []

    @patch.around(Server, "start")
    async def start(original: Any, server: Server) -> None:
        client_urls.extend(server.parts.config.listen_client_urls)
        await original(server)

    @patch.around(RpcStream, "_changed")
    def changed(original: Any, rpc: RpcStream) -> None:
        if rpc.stream.closed and any(url.startswith("https:") for url in client_urls):
            waits = [each for each in (rpc._reader, rpc._writer) if each and not each.done()]
            if len(waits) == 2:
                panic("send on closed channel")
        original(rpc)
