"""Fetch a snapshot from the first suitable member, of this project or etcd, into a file.

The file gets its name only once it is complete, has its digest, and is durable. It never replaces a
backup that has more. On standard output, the digest lets the reader detect an incomplete snapshot.
"""

import argparse
import hashlib
import os
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from itertools import chain, islice
from pathlib import Path
from typing import BinaryIO, NamedTuple

import grpc
from google.protobuf import text_format

from kvstore.api.errors import NO_LEADER
from kvstore.cli.commands import runs_as_etcdctl
from kvstore.cli.connection import connect, settings_of
from kvstore.cli.snapshot_errors import MemberFailed
from kvstore.cli.waiting import Waiting
from kvstore.client import (
    Client,
    ClientError,
    InvalidSetting,
    PermissionDenied,
    Unavailable,
    never_sent,
)
from kvstore.client.endpoints import parse_endpoint, parse_endpoints, split_endpoints
from kvstore.dashboard.monitor.silence import explain_silence
from kvstore.pb import rpc_pb2
from kvstore.server.snapshot.comparison import loss_by_replacing
from kvstore.server.snapshot.errors import SnapshotError
from kvstore.server.snapshot.file import DIGEST_BYTES, SECTOR_BYTES, STANDARD_STREAM, has_digest
from kvstore.server.snapshot.progress import Progress, unreported
from kvstore.server.storage.backend.pages import is_lmdb
from kvstore.system.files import atomic_write


class Source(NamedTuple):
    """The member that gave a snapshot."""

    endpoint: str
    cluster_id: int
    """0 with ``--stale``, which does not ask for the member's status."""
    version: str
    """The storage version; empty before etcd 3.6."""


def save(options: argparse.Namespace, waiting: Waiting, progress: Progress = unreported) -> str:
    """Save a snapshot to a file or pipe; return its storage version, empty before etcd 3.6.

    Args:
        options: the flags of `global_flags`, with ``filename`` and ``stale``.

    Raises:
        SnapshotError: as in `fetch`, or the file has data that the member lacks.
        OSError: the file cannot be written.
    """
    if is_standard_output(options.filename):
        if sys.stdout.isatty():
            raise SnapshotError("standard output is a terminal: redirect it, or name a file")
        return fetch(options, waiting, sys.stdout.buffer, progress).version
    target = Path(options.filename)
    _check_replaceable(target)
    with ExitStack() as stack:
        try:
            file = stack.enter_context(atomic_write(target, 0o600, durable=True))
        except FileNotFoundError:
            raise SnapshotError(f"the folder {target.parent} does not exist: create it") from None
        except OSError as error:
            raise SnapshotError(f"cannot write into {target.parent}: {error.strerror}") from None
        source = fetch(options, waiting, file, progress)
        if loss := loss_by_replacing(options.filename, file.name):
            raise SnapshotError(
                f"{target} was kept, because {loss}. Check that {source.endpoint} runs on the"
                " right data. To save it all the same, name another file, or move this one aside"
            )
        return source.version


def fetch(
    options: argparse.Namespace,
    waiting: Waiting,
    file: BinaryIO,
    progress: Progress,
    check: Callable[[], object] = lambda: None,
) -> Source:
    """Write the snapshot of the first member that gives a current and complete one.

    Args:
        check: raises SnapshotError if the content of the file is damaged.

    Raises:
        SnapshotError: each member is unreachable, stops early, is damaged or may be stale.
        OSError: the file cannot be written, which another member would not change.
    """
    settings = settings_of(options)  # only once, because it may ask for the password
    endpoints = _separate(options.endpoints)
    advice = ""
    for endpoint in endpoints:
        try:
            with connect(settings, endpoint) as client:
                source = _download(options, waiting, client, endpoint, file, progress)
            try:
                check()
            except SnapshotError as error:
                raise MemberFailed(f"{endpoint} sent a damaged snapshot: {error}") from error
            return source
        except MemberFailed as error:
            advice = advice or error.advice
            if len(endpoints) == 1 or (error.has_written and file is sys.stdout.buffer):
                raise SnapshotError(f"{error}{error.advice}") from error
            sys.stderr.write(f"Warning: {error}\n")
        if file is not sys.stdout.buffer:
            file.seek(0)
            file.truncate()
    raise SnapshotError(f"none of these members gave a snapshot{advice}")


def _separate(endpoints: str) -> list[str]:
    """Split a list of endpoints. A host without a scheme keeps the TLS that another one implies."""
    secure = {each.target for each in parse_endpoints(endpoints) if each.secure}
    parsed = {word: parse_endpoint(word) for word in split_endpoints(endpoints)}
    return [
        f"https://{each.target}" if each.secure is None and each.target in secure else word
        for word, each in parsed.items()
    ]


def is_standard_output(name: str) -> bool:
    """Return whether a name means standard output, as ``-`` and ``/dev/stdout`` do."""
    with suppress(OSError):
        return name == STANDARD_STREAM or os.path.samestat(os.stat(name), os.fstat(1))
    return False


def _current_snapshot(
    client: Client, endpoint: str, rescue: str
) -> tuple[int, Iterator[rpc_pb2.SnapshotResponse]]:
    """Return the cluster's id, and a snapshot with every acknowledged write. Raises MemberFailed.

    Under the name etcdctl, a member without a quorum causes only a warning: recovery guides begin
    by saving the survivor.
    """
    needs_leader = not runs_as_etcdctl()
    doubt = _catch_up(client)
    if doubt is not None:
        if needs_leader:
            raise _may_be_behind(endpoint, doubt, rescue)
        sys.stderr.write(f"Warning: {_cannot_confirm(endpoint, doubt)}. Saving what it has\n")
    status = client.status()
    if _is_blamed(status):
        raise MemberFailed(
            f"a CORRUPT alarm says that the data of {endpoint} may be damaged",
            f". Save from a member that `kvstore alarm list` does not name, or {rescue}",
        )
    responses = client.snapshot(require_leader=needs_leader)
    try:
        first = list(islice(responses, 1))
    except Unavailable as error:
        if not needs_leader:
            raise
        raise _may_be_behind(endpoint, error.details(), rescue) from error
    return status.header.cluster_id, chain(first, responses)


def _catch_up(client: Client) -> str | None:
    """Let the member apply all acknowledged writes. Return why it cannot, or else None."""
    status = client.status()
    if NO_LEADER.message in status.errors and runs_as_etcdctl():
        return NO_LEADER.message  # the read would wait for an election, which etcdctl does not
    # etcd's snapshot call does not catch up with the leader, so a linearizable read does that. A
    # learner serves no such read.
    if not status.isLearner:
        try:
            client.get("health")
        except PermissionDenied:
            raise
        except ClientError as error:
            return error.details()
    return None


def _is_blamed(status: rpc_pb2.StatusResponse) -> bool:
    """Return whether a CORRUPT alarm names this member, or has the id 0, which may mean any.

    The status has the alarms in protobuf's text format. A learner does not serve the Alarm call.
    """
    for text in status.errors:
        with suppress(text_format.ParseError):
            alarm = text_format.Parse(text, rpc_pb2.AlarmMember())
            if alarm.alarm == rpc_pb2.CORRUPT and alarm.memberID in (0, status.header.member_id):
                return True
    return False


def _cannot_confirm(endpoint: str, reason: str) -> str:
    return f"{endpoint} cannot confirm that it has all writes ({reason})"


def _may_be_behind(endpoint: str, reason: str, rescue: str) -> MemberFailed:
    advice = f". Save from another member, or {rescue}"
    return MemberFailed(_cannot_confirm(endpoint, reason), advice)


def _rescue(options: argparse.Namespace, endpoint: str) -> str:
    """Return how to save a doubtful member. ``--stale`` takes one endpoint, and no ``--keep``."""
    if options.keep or len(split_endpoints(options.endpoints)) > 1:
        return f"save what one has with `kvstore snapshot save FILE --stale --endpoints={endpoint}`"
    return "pass --stale to save what this one has"


def _check_replaceable(target: Path) -> None:
    """Refuse to overwrite a device, a pipe or a member's database."""
    if not target.exists():
        return
    if not target.is_file():
        hint = ". To save into it, pass --keep" if target.is_dir() and not runs_as_etcdctl() else ""
        raise SnapshotError(f"{target} exists and is not a regular file{hint}")
    with suppress(PermissionError), target.open("rb") as file:
        if is_lmdb(file.read(SECTOR_BYTES)):
            raise SnapshotError(f"{target} is a member's database: choose another file name")


def _download(
    options: argparse.Namespace,
    waiting: Waiting,
    client: Client,
    endpoint: str,
    file: BinaryIO,
    progress: Progress,
) -> Source:
    digest = hashlib.sha256()
    last = b""
    size = 0
    version = ""
    progress("Waiting for the snapshot", 0, 0)
    try:
        waiting.log_in(client)
        waiting.until_ready(client, endpoint)
        cluster_id, responses = (
            (0, client.snapshot(require_leader=False))
            if options.stale
            else _current_snapshot(client, endpoint, _rescue(options, endpoint))
        )
        for response in responses:
            # The digest is the stream's last 32 bytes, and does not cover itself.
            blob = response.blob  # each access copies it
            last += blob
            digest.update(memoryview(last)[:-DIGEST_BYTES])
            last = last[-DIGEST_BYTES:]
            file.write(blob)
            size += len(blob)
            progress("Saving", size, size + response.remaining_bytes)
            version = version or response.version
    except InvalidSetting:
        raise
    except grpc.RpcError as error:
        raise MemberFailed(*_explain(error, endpoint, options), has_written=size > 0) from error
    file.flush()
    if not has_digest(size):
        reason = f"sha256 checksum not found [bytes: {size}]"
    elif digest.digest() != last:
        reason = (
            f"expected sha256 {last.hex()}, got {digest.hexdigest()}: the data was damaged in"
            " transit"
        )
    else:
        return Source(endpoint, cluster_id, version)
    raise MemberFailed(f"{endpoint}: {reason}", has_written=size > 0)


def _explain(error: grpc.RpcError, endpoint: str, options: argparse.Namespace) -> tuple[str, str]:
    """Return the reason for a failed call, and the advice that follows it."""
    if options.user and error.details() == NO_LEADER.message:
        return (
            f"{endpoint} has no leader, which a login needs",
            ". Use root's client certificate without --user, or stop the member and copy its data"
            " directory",
        )
    if never_sent(error):
        return f"{endpoint} does not answer ({explain_silence(error)})", ""
    reason = f"{endpoint}: could not write snapshot: {error.details()}"
    if isinstance(error, PermissionDenied) and not runs_as_etcdctl():
        return reason, ". Only a user with the role root may save a snapshot"
    return reason, ""
