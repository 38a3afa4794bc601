"""The file of ``--import``, which fills the clusters of ``kvstore local`` and of the testing tools.

Unlike ``kvstore import``, nothing here guards other writers' values: the cluster is new, or is
being reset. It needs only a way to call a member, so it works on simulated members too.
"""

import os
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Self

import grpc

from kvstore.client.errors import NoSpace, refusal
from kvstore.pb import rpc_pb2
from kvstore.transfer.batches import Row, in_batches
from kvstore.transfer.importer import Importer
from kvstore.transfer.records import BadFile, NeedsOption, read_records

Call = Callable[[str, Any], Any]
"""Takes an RPC's name and a request, and returns the response. Raises grpc.RpcError."""


@dataclass(frozen=True, slots=True)
class KeyFile:
    """The keys of a file. Every BadFile names it.

    Attributes:
        leased: the keys that were left out, because they had a lease when they were exported.
    """

    name: str = ""
    rows: Sequence[Row] = field(default=(), repr=False)
    leased: int = 0

    @classmethod
    def read(cls, path: str | os.PathLike[str] | Self | None) -> Self:
        """Read a whole file, unless it has been read. None stands for no keys. Raises BadFile."""
        if path is None or isinstance(path, KeyFile):
            return path or cls()
        with _naming(os.fspath(path)), closing(Importer(lambda *_: None)) as importer:
            try:
                with open(path, "rb") as file:
                    importer.read(read_records(file, allow_empty=False), leased=False)
            except OSError as error:
                place = "" if os.path.isabs(path) else f" (in {Path.cwd()})"
                raise BadFile(f"{error.strerror or error}{place}") from None
            importer.require_values()
            return cls(os.fspath(path), list(importer.rows()), importer.leased)

    def check(self, call: Call) -> None:
        """Raise BadFile if the server would refuse a key or a value. It writes nothing."""
        if self.rows:
            largest = max(self.rows, key=lambda row: len(row.key) + len(row.value))
            longest = max(self.rows, key=lambda row: len(row.key))
            never = rpc_pb2.Compare(key=largest.key, target=rpc_pb2.Compare.VERSION, version=-1)
            self.write(call, {largest, longest}, [never])

    def write(
        self, call: Call, rows: Iterable[Row] | None = None, only_if: Sequence[rpc_pb2.Compare] = ()
    ) -> None:
        """Put `rows`, by default all. It is safe to repeat. Raises BadFile, grpc.RpcError."""

        def put(batch: list[Row]) -> None:
            request = rpc_pb2.TxnRequest(compare=only_if)
            for row in batch:
                operation = request.success.add().request_put
                operation.key = row.key
                operation.value = row.value
            call("KV/Txn", request)

        with _naming(self.name):
            in_batches(self.rows if rows is None else rows, put)


@contextmanager
def _naming(name: str) -> Iterator[None]:
    try:
        yield
    except NeedsOption as error:
        raise BadFile(f"{name}: {error}. Only kvstore import takes that option") from None
    except BadFile as error:
        raise BadFile(f"{name}: {error}") from None
    except grpc.RpcError as error:
        if isinstance(refusal(error), NoSpace):
            why = "its keys exceed the quota; raise the members' flag --quota-backend-bytes"
            raise BadFile(f"{name}: {why}") from None
        raise
