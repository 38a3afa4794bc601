"""Gives a serving cluster its imported keys and its users, through etcd's API alone.

Programs therefore see ordinary events. A new cluster is filled in the same way.
"""

import os
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any, Final, Self

import grpc

from kvstore.api import errors
from kvstore.cli.local.answers import ask, serves
from kvstore.cli.local.cluster import LocalCluster
from kvstore.cli.local.contents import Contents
from kvstore.cli.local.errors import LocalError
from kvstore.cli.local.fact_gathering import ELECTION_S
from kvstore.cli.local.hints import fault_command
from kvstore.cli.local.planning.facts import Answer
from kvstore.cli.local.questions import Confirm, require_consent
from kvstore.cli.local.repair_options import RepairOptions
from kvstore.cli.local.root_access import CALL_S, as_root
from kvstore.client import Client
from kvstore.cluster.credentials.rpc_errors import ignoring, retry
from kvstore.cluster.credentials.security import ROOT, User, enable_auth, parse_users
from kvstore.cluster.processes.launch import NotInTime, wait_until
from kvstore.pb import rpc_pb2
from kvstore.text.words import count
from kvstore.transfer.batches import Row, in_batches
from kvstore.transfer.key_file import KeyFile
from kvstore.transfer.records import BadFile

_REVOKES_IN_FLIGHT: Final = 16


@dataclass(frozen=True, slots=True)
class Reset:
    """The state to which a cluster returns."""

    keys: KeyFile
    users: Mapping[str, User]

    @classmethod
    def read(cls, directory: Path, file: Path | str | None, users: Mapping[str, str]) -> Self:
        """Read `file`, by default the one that was imported last. Raises LocalError."""
        if not file and (imported := Contents.load(directory).imported):
            file = os.path.normpath(directory.resolve() / imported)
        if file and os.path.exists(file) and not os.path.isfile(file):
            raise LocalError(f"{file} is not a regular file, which a later reset could read again")
        try:
            return cls(KeyFile.read(file or None), parse_users(users))
        except BadFile as error:
            raise LocalError(f"{error}\nNothing has changed.") from None

    def ask(self, directory: Path, options: RepairOptions, confirm: Confirm | None) -> None:
        """Without a file, a reset only deletes. Raises LocalError unless the user means that."""
        if not self.keys.name and not options.is_agreed:
            what = f"nothing was imported into {directory}, so a reset deletes all its keys"
            require_consent(what, confirm)

    def begin(self, directory: Path, *, is_new: bool) -> None:
        """Record durably that the cluster is not to be served until `run` has ended."""
        old = Contents.load(directory)
        name = self.keys.name and os.path.relpath(self.keys.name, directory.resolve())
        is_first = is_new or old.unfinished == "import"
        replace(old, imported=name, unfinished="import" if is_first else "reset").save(directory)

    def run(self, cluster: LocalCluster, options: RepairOptions) -> None:
        """Reset a cluster, and say what has changed. Raises LocalError, InterruptedError."""
        unfinished = Contents.load(cluster.directory).unfinished
        serving = _serving(cluster)
        lacks_space = "NOSPACE" in serving.alarms and bool(self.keys.rows)
        if lacks_space and not unfinished:
            raise LocalError(
                "the alarm NOSPACE is raised, so nothing has changed. Start the cluster unless it"
                " runs. Then heal any fault, or let kvstore status say how to free space"
            )
        if self.users:
            cluster.root_password = self.users[ROOT].password
        outcome = "Nothing has changed."
        try:
            with as_root(cluster, serving, options) as access, access.connect() as client:
                if lacks_space:  # no start serves this cluster, so the user could not clear it
                    _disarm_nospace(cluster, client)
                self.keys.check(partial(_call, cluster, client))
                self.begin(cluster.directory, is_new=False)
                outcome = "Only some keys have changed. To finish, run the same command again."
                changes = self._change_keys(cluster, client)
                if self.users and (unfinished or self._lacks_users(client)):
                    _repeat(cluster, partial(enable_auth, client.call, self.users))
        except (BadFile, NotInTime, grpc.RpcError) as error:
            cluster.raise_if_stopping()
            why = error.details() if isinstance(error, grpc.RpcError) else error
            raise LocalError(f"{why}\n{outcome}") from None
        replace(Contents.load(cluster.directory), unfinished="").save(cluster.directory)
        if unfinished != "import":
            cluster.say(f"Reset {cluster.directory.absolute()} to {self}: {changes}.\n")
        elif self.keys.name:
            cluster.say(f"Imported {self}.\n")

    def _lacks_users(self, client: Client) -> bool:
        """Adding users again would be harmless, but would end the tokens of running programs."""
        is_missing = self.users.keys() - set(client.list_users().users)
        return bool(is_missing) or not client.auth_status().enabled

    def _change_keys(self, cluster: LocalCluster, client: Client) -> str:
        call = partial(_call, cluster, client)
        to_put = {row.key: row for row in self.keys.rows}
        to_delete = []
        others = 0
        for entry in client.scan(b""):
            if (row := to_put.get(entry.key)) is None:
                others += 1
                if not entry.lease:  # or else it goes with its lease
                    to_delete.append(Row(entry.key, b""))
            elif entry.value == row.value and not entry.lease:
                del to_put[entry.key]

        def delete(batch: list[Row]) -> None:
            request = rpc_pb2.TxnRequest()
            for row in batch:
                request.success.add().request_delete_range.key = row.key
            call("KV/Txn", request)

        def revoke(lease: rpc_pb2.LeaseStatus) -> None:
            with ignoring(errors.LEASE_NOT_FOUND):  # it has expired meanwhile
                client.call("Lease/LeaseRevoke", rpc_pb2.LeaseRevokeRequest(ID=lease.ID))

        in_batches(to_delete, delete)
        self.keys.write(call, to_put.values())
        # Leases go last: a program that loses one starts anew, and what it then writes must stay.
        leases = client.list_leases().leases
        with ThreadPoolExecutor(_REVOKES_IN_FLIGHT) as threads:
            list(threads.map(partial(_repeat, cluster), (partial(revoke, each) for each in leases)))
        deleted = f"{count(others, 'other key')} and {count(len(leases), 'lease')}"
        return f"wrote {len(to_put):,}, and deleted {deleted}"

    def __str__(self) -> str:
        source = f" from {self.keys.name}" if self.keys.name else ""
        left_out = f" (without {self.keys.leased:,} that had a lease)" if self.keys.leased else ""
        return f"{count(len(self.keys.rows), 'key')}{source}{left_out}"


def _disarm_nospace(cluster: LocalCluster, client: Client) -> None:
    """If the quota is still too small, the next write raises the alarm again."""
    for each in client.list_alarms().alarms:
        if each.alarm == rpc_pb2.NOSPACE:
            request = rpc_pb2.AlarmRequest(
                action="DEACTIVATE", memberID=each.memberID, alarm="NOSPACE"
            )
            _call(cluster, client, "Maintenance/Alarm", request)


def _call(cluster: LocalCluster, client: Client, rpc: str, request: Any) -> None:
    _repeat(cluster, partial(client.call, rpc, request))


def _repeat(cluster: LocalCluster, writes: Callable[[], object]) -> None:
    """Make writes that are safe to repeat, even if an election interrupts them."""

    def attempt() -> None:
        cluster.raise_if_stopping()
        writes()

    retry(attempt, CALL_S, "the cluster takes a write")


def _serving(cluster: LocalCluster) -> Answer:
    def find() -> Answer | None:
        cluster.raise_if_stopping()
        active = (member for member in cluster.members if member.active)
        serving = (m for m in active if serves(cluster.listen_urls(m)[0], cluster.folder))
        return next(filter(None, (ask(member, cluster.folder) for member in serving)), None)

    try:
        return wait_until(find, ELECTION_S, "a member serves")
    except NotInTime:
        raise LocalError(
            "the cluster has no quorum, so nothing has changed. To bring back its members:\n"
            f"  {fault_command(cluster.directory)} heal"
        ) from None
