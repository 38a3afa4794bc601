"""Groups the keys of an import into transactions that the server accepts."""

from collections import deque
from collections.abc import Callable, Iterable
from itertools import islice
from typing import Final, NamedTuple

import grpc

from kvstore.client.errors import InvalidRequest, refusal
from kvstore.transfer.records import BadFile

BATCH_KEYS: Final = 128
"""Initial batch size: the default of ``--max-txn-ops``. It is halved if the server refuses it."""
BATCH_BYTES: Final = 1 << 19


class Row(NamedTuple):
    key: bytes
    value: bytes
    line: int = 0
    compared_revision: int = 0
    """The key's ``mod_revision`` in the cluster, or 0 if it is missing."""

    @property
    def size(self) -> int:
        """The bytes in a request, which has the key in a compare too."""
        return 2 * len(self.key) + len(self.value)


def in_batches(rows: Iterable[Row], work: Callable[[list[Row]], object]) -> None:
    """Call `work` with all rows, in order. Raises BadFile if the server refuses a single one."""
    unread = iter(rows)
    limit = BATCH_KEYS
    waiting = deque(islice(unread, 1))
    while waiting:
        batch: list[Row] = []
        size = 0
        while waiting and len(batch) < limit:
            size += waiting[0].size
            if batch and size > BATCH_BYTES:
                break
            batch.append(waiting.popleft())
            if not waiting:
                waiting.extend(islice(unread, 1))
        try:
            work(batch)
        except grpc.RpcError as error:
            if not isinstance(refusal(error), InvalidRequest):
                raise
            if len(batch) == 1:
                why = f"line {batch[0].line}: the server refuses it ({error.details()})"
                raise BadFile(why) from None
            limit = len(batch) // 2
            waiting.extendleft(reversed(batch))
