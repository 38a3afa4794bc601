"""Log slow unary calls, in etcd's words and with its fields.

There are two thresholds. ``--warning-unary-request-duration`` is for any call, from its arrival to
its response. ``--warning-apply-duration`` is for reads, including their wait for the read index;
etcd counts them as slow applies. With ``--log-level=debug`` every call is logged.
"""

import logging
from typing import Any

from google.protobuf.message import Message

from kvstore.api.describe import describe
from kvstore.pb import rpc_pb2
from kvstore.server.apply.txn import is_read_only_txn
from kvstore.server.client_port.calls import Call
from kvstore.server.config.config import Config
from kvstore.server.node.apply_times import ApplyTimes

log = logging.getLogger("rpc")


class SlowRequests:
    """Logs slow calls, or every call at debug level."""

    def __init__(self, config: Config, times: ApplyTimes) -> None:
        self._warning_s = config.warning_unary_s
        self._times = times
        self._all = config.log_level == "debug"
        self.threshold_s = -1.0 if self._all else min(self._warning_s, self._times.warning_s)

    def log_call(
        self, call: Call, request: Message | None, response: bytes | None, seconds: float
    ) -> None:
        if seconds > self._times.warning_s and (prefix := _read_prefix(request)):
            self._times.slow_count += 1
            if self._times.log_limit.due():
                self._times.warn(seconds, prefix, describe(request) if request else "", "")
        if self._all or (seconds > self._warning_s and self._times.log_limit.due()):
            level = logging.DEBUG if self._all else logging.WARNING
            log.log(level, "request stats", extra=_stats(call, request, response, seconds))


def _read_prefix(request: Message | None) -> str:
    if isinstance(request, rpc_pb2.RangeRequest):
        return "read-only range "
    if isinstance(request, rpc_pb2.TxnRequest) and is_read_only_txn(request):
        return "read-only txn "
    return ""


def _stats(
    call: Call, request: Message | None, response: bytes | None, seconds: float
) -> dict[str, Any]:
    return {
        "time spent": f"{seconds * 1000:.3f}ms",
        "remote": call.peer,
        "response type": call.path,
        "request size": -1 if request is None else request.ByteSize(),
        "response size": -1 if response is None else len(response),
        "request content": "" if request is None else describe(request),
    }
