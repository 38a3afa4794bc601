"""The checks, writes and reads of key-value requests, exported in one place."""

from kvstore.server.apply.checks import (
    MAX_TXN_OPS,
    check_delete_range,
    check_put,
    check_range,
    check_range_stream,
    check_txn,
)
from kvstore.server.apply.operations import (
    Response,
    apply_delete_keys,
    apply_delete_range,
    apply_put,
    encode_range,
    range_body,
    range_body_steps,
)
from kvstore.server.apply.txn import (
    apply_txn,
    is_read_only_txn,
    is_serializable_txn,
    read_only_txn_body,
    read_only_txn_steps,
)

Answer = Response  # an alias that earlier releases exported

__all__ = [
    "MAX_TXN_OPS",
    "Answer",
    "apply_delete_keys",
    "apply_delete_range",
    "apply_put",
    "apply_txn",
    "check_delete_range",
    "check_put",
    "check_range",
    "check_range_stream",
    "check_txn",
    "encode_range",
    "is_read_only_txn",
    "is_serializable_txn",
    "range_body",
    "range_body_steps",
    "read_only_txn_body",
    "read_only_txn_steps",
]
