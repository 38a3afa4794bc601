"""`Client` and what it returns: blocking wrappers of the async classes.

The wrapped objects run on the `Threads` runtime. `wrapping` decides in which thread.
"""

import copy
from collections.abc import Callable, Generator, Sequence
from functools import partial
from typing import Any, Self, Unpack

from kvstore.client import json_values
from kvstore.client.async_client import AsyncClient, AsyncClientJson
from kvstore.client.channels import Options, Tls
from kvstore.client.election import AsyncElection, AsyncLeadership
from kvstore.client.fields import EventFields
from kvstore.client.json_values import AsyncJson
from kvstore.client.kv import AsyncKV
from kvstore.client.lease import TTL_S, AsyncLease
from kvstore.client.lock import AsyncLock
from kvstore.client.loss import AsyncLoss
from kvstore.client.mirror import MirrorBase
from kvstore.client.recipes.queue import AsyncJob, AsyncQueue
from kvstore.client.recipes.registration import AsyncRegistration
from kvstore.client.replica import Replica
from kvstore.client.resource import Resource
from kvstore.client.runtime import run
from kvstore.client.settings import UNSET
from kvstore.client.subclasses import refuse_override_of_call
from kvstore.client.threads import Threads
from kvstore.client.values import Data, Event
from kvstore.client.watcher import AsyncWatcher
from kvstore.client.wrapping import blocking, closing, delegated, iterate, iterating, open_resource


class _Resource:
    _async: Resource

    def close(self) -> None:
        """Close this object. Its class describes the effect."""
        try:
            run(self._async.close())
        except BaseException:
            self._async._abandon()
            raise

    def __enter__(self) -> Self:
        try:
            run(self._async.__aenter__())
        except RuntimeError:  # another `with` block holds the resource, so do not release it
            raise
        except BaseException:
            self._async._abandon()
            raise
        return self

    def __exit__(self, kind: object, *_: object) -> None:
        try:
            self.close()
        except BaseException:
            self._async._abandon()
            raise
        if kind is None:
            self._async._require_success()


class Json:
    """The `json` attribute of a lock, which encodes and decodes values as JSON."""

    def __init__(self, json: AsyncJson) -> None:
        self._async = json

    put = blocking(AsyncJson.put)
    value = blocking(AsyncJson.value)
    update = blocking(AsyncJson.update)


class KV:
    """The methods for keys, which clients and locks share."""

    _async: Any

    @property
    def json(self) -> Json:
        """`put`, `value` and `update` with JSON values."""
        return Json(self._async.json)

    put = blocking(AsyncKV.put)
    get = blocking(AsyncKV.get)
    delete = blocking(AsyncKV.delete)
    value = blocking(AsyncKV.value)
    entry = blocking(AsyncKV.entry)
    scan = iterating(AsyncKV.scan)
    txn = blocking(AsyncKV.txn)
    compare_and_swap = blocking(AsyncKV.compare_and_swap)
    update = blocking(AsyncKV.update)  # type: ignore[arg-type]  # mypy infers the right type
    transact = blocking(AsyncKV.transact)


class Loss:
    """A flag that is set permanently once a lease or lock can no longer be relied on.

    If renewals fail, the flag is set shortly before the lease can expire: when 90% of the TTL has
    passed since the client sent its last successful renewal. If another client revokes the lease,
    the flag is set at the next renewal. If you close or revoke the `Lease` yourself, or if a lock's
    key is deleted, the flag is set at once.
    """

    def __init__(self, loss: AsyncLoss) -> None:
        self._async = loss

    @property
    def reason(self) -> str:
        """The cause of the loss, or an empty string."""
        return self._async.reason

    def is_set(self) -> bool:
        """Return whether the lease or lock is lost."""
        return self._async.is_set()

    __bool__ = is_set
    wait = blocking(AsyncLoss.wait)


class Lease(_Resource):
    """A granted lease. Pass it as ``lease=`` to attach keys to it.

    `close()` revokes the lease. If that fails, `close()` only logs the failure, whereas `revoke`
    raises an error.

    Attributes:
        id: the lease's ID.
        ttl: the granted TTL in seconds, which may be more than you asked for.
        lost: a `Loss`, which is set when the lease can no longer be relied on.
    """

    def __init__(self, lease: AsyncLease) -> None:
        self._async = lease
        self.id = lease.id
        self.ttl = lease.ttl
        self.lost = Loss(lease.lost)

    def __index__(self) -> int:
        return self.id

    renew = blocking(AsyncLease.renew)
    revoke = closing(AsyncLease.revoke)


class Lock(KV, _Resource):
    """A held lock.

    A lock has the same key-value methods as a client: `put`, `get`, `delete`, `value`, `entry`,
    `scan`, `txn`, `compare_and_swap`, `update` and `transact`.

    Writes that you make with these methods, or with the lock's `json` attribute, are *fenced*: the
    cluster applies them only while the lock is held. Once the lock is no longer held, they raise
    `LockLost`.

    If the lock is lost during a ``with`` block, the end of the block raises `LockLost`, unless the
    block is already raising an exception. `release` raises it too. Neither raises if you have seen
    the loss: if you found `lost` set, or a write raised `LockLost`. `close()` releases the lock
    without reporting a loss, so use it to clean up after another error.

    Attributes:
        key: the key that represents this holder.
        revision: the revision at which `key` was created. Every later holder has a higher revision,
            so other systems can use it as a fencing token.
        lease: the `Lease` that keeps the lock alive.
        lost: a `Loss`, which is set when the lock can no longer be relied on.
    """

    def __init__(self, lock: AsyncLock) -> None:
        self._async = lock
        self.key = lock.key
        self.revision = lock.revision
        self.lease = Lease(lock.lease)
        self.lost = Loss(lock.lost)

    release = closing(AsyncLock.release)


class Leadership(Lock):
    """The result of winning an election. It is a `Lock`, so writes through it are fenced."""

    proclaim = blocking(AsyncLeadership.proclaim)
    resign = closing(AsyncLeadership.resign)


class Job[T](Lock):
    """A claimed job. It is a `Lock`, and releasing it returns the job to the queue.

    Attributes:
        number: the number that `Queue.put` returned. A queue numbers its jobs from 0, in the order
            in which they were added.
        attempt: how many times this job has been claimed, including this claim and any cancelled
            ones. The queue retries a failing job forever. To give up on a job when `attempt` gets
            too high, call `complete`.
    """

    def __init__(self, job: AsyncJob[T]) -> None:
        super().__init__(job)
        self._job = job
        self.number = job.number
        self.attempt = job.attempt

    @property
    def payload(self) -> T:
        """The value that was passed to `Queue.put`."""
        return self._job.payload

    complete = blocking(AsyncJob.complete)


class Queue[T]:
    """A queue of jobs, which workers claim oldest first.

    If a worker does not complete its job, the job returns to the front of the queue. So a job may
    be processed more than once. If a write must not be repeated, pass it to `Job.complete`, which
    succeeds at most once per job.

    Within a process, share one queue object. Each `put` needs the next job number, so concurrent
    calls conflict and must retry. Calls on the same object avoid that by taking turns.
    """

    def __init__(self, queue: AsyncQueue[T]) -> None:
        self._async = queue

    def put(self, payload: T, *, id: Data | None = None) -> int:  # noqa: A002
        """Add a job, and return its number.

        Args:
            id: an ID for the job, which makes the call safe to repeat. If the ID was used before,
                the call adds nothing, and returns the earlier job's number. The queue remembers the
                ID until you delete the key ``NAME/ids/ID``, where NAME is the queue's name.

        Raises:
            OutcomeUnknown: the job may have been added.
            ValueError: a key that no queue wrote is in the way.
        """
        return run(self._async.put(payload, id=id))

    def claim(self, *, timeout_s: float | None = None) -> Job[T]:
        """Wait for the oldest unclaimed job, and return it as a `Job`.

        Each claim rewrites the job's key, which adds a copy of the payload to the store's history.
        These copies count toward the storage quota until they are compacted.

        Raises:
            LockTimeout: no job was claimed within `timeout_s`.
            ValueError: a key that no queue wrote is in the way.
        """
        opening = partial(self._async.claim, timeout_s=timeout_s)
        return open_resource(self._async._client._connection, opening, Job)

    count = blocking(AsyncQueue.count)


class Registration(_Resource):
    """Keeps a key in the store until you close the registration.

    `close()` deletes the key. In an outage, the client keeps trying in the background.
    """

    def __init__(self, registration: AsyncRegistration) -> None:
        self._async = registration


class Election[AnyStr: (str, bytes)]:
    """An election, in which you can campaign or observe the leader."""

    def __init__(self, election: AsyncElection[AnyStr]) -> None:
        self._async: AsyncElection[AnyStr] = election

    def campaign(self, value: Data, *, timeout_s: float | None = None) -> Leadership:
        """Wait until elected, and return the `Leadership`. Observers then see `value`.

        Raises:
            LockTimeout: the caller was not elected within `timeout_s`.
        """
        opening = partial(self._async.campaign, value, timeout_s=timeout_s)
        return open_resource(self._async._connection, opening, Leadership)

    def leader(self) -> AnyStr | None:
        """Return the leader's value, or None if there is no leader."""
        return run(self._async.leader())

    def observe(self) -> Generator[AnyStr | None]:
        """Yield the leader's value now and after each change, or None while there is no leader.

        A caller that falls behind gets only the latest value.
        """
        return iterate(self._async.observe())


class Watcher[AnyStr: (str, bytes)](_Resource):
    """An iterator of `Event` objects, which ends only when you close it.

    `close()` cancels the watch, and ends any loop over the watcher.
    """

    def __init__(self, watcher: AsyncWatcher[AnyStr]) -> None:
        self._async: AsyncWatcher[AnyStr] = watcher

    @property
    def connected(self) -> bool:
        """False while the watch is looking for a member that can serve it."""
        return self._async.connected

    def poll(self, timeout_s: float | None = None) -> Event[AnyStr] | None:
        """Return the next event, or None if no event arrives within `timeout_s`.

        Iterating over the watcher raises the same errors as this method.

        Raises:
            Compacted: events were compacted before they could be delivered.
            RolledBack: the cluster was restored or replaced.
        """
        return run(self._async.poll(timeout_s))

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Event[AnyStr]:
        try:
            return run(self._async.__anext__())
        except StopAsyncIteration:
            raise StopIteration from None


class Mirror[AnyStr: (str, bytes)](MirrorBase[AnyStr]):
    """A read-only mapping of the keys under a prefix to their values, kept current by a watch.

    Keys include the prefix. Each lookup or iteration sees the contents at a single revision. During
    an outage, the mirror keeps its last state, `connected` is false, and the client logs a warning.
    If a compaction or a restore from a snapshot keeps the watch from resuming, the mirror reads all
    its keys again.
    """

    def wait_for(self, predicate: Callable[[], object], timeout_s: float | None = None) -> bool:
        """Wait until ``predicate()`` is true and return True, or return False on timeout."""
        return run(self._wait_for(predicate, timeout_s))

    def _resume(self, inherited: Replica[AnyStr]) -> Replica[AnyStr]:
        return run(inherited.in_this_process())

    def close(self) -> None:
        """Stop updating the mirror. Its last contents stay readable."""
        self._stop()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class ClientJson(Json):
    """The `json` attribute of a client, which encodes and decodes values as JSON."""

    def __init__(self, client: Client) -> None:
        self._async: AsyncClientJson = client._async.json
        self._client = client

    def mirror(self, prefix: Data) -> Mirror[Any]:
        """Return a `Mirror` whose values are decoded from JSON."""
        like: Any = prefix
        mirror: Mirror[Any] = self._client.mirror(like)
        mirror._load = json_values.load
        return mirror

    def queue(self, name: Data, *, ttl: float = TTL_S) -> Queue[Any]:
        """Return a `Queue` whose payloads are stored as JSON."""
        return Queue(self._async.queue(name, ttl=ttl))


class _OnThreads(AsyncClient):
    _runtime = Threads


class Client(KV, _Resource):
    """A thread-safe client of one cluster.

    `close()` releases the client's locks, revokes the leases that it is renewing, and ends its
    watches.
    """

    def __init__(
        self,
        endpoints: str | Sequence[str] | None = None,
        *,
        tls: Tls | None = None,
        user: str = "",
        password: str = "",
        timeout_s: float | None = UNSET,
        dial_timeout_s: float = UNSET,
        options: Options = (),
    ) -> None:
        self._async: _OnThreads = _OnThreads(
            endpoints,
            tls=tls,
            user=user,
            password=password,
            timeout_s=timeout_s,
            dial_timeout_s=dial_timeout_s,
            options=options,
        )

    __init__.__doc__ = AsyncClient.__init__.__doc__

    def __init_subclass__(cls, **options: Any) -> None:
        super().__init_subclass__(**options)
        refuse_override_of_call(cls, Client)

    def events[AnyStr: (str, bytes)](
        self,
        key: AnyStr,
        *,
        prefix: bool = False,
        start_revision: int = 0,
        **fields: Unpack[EventFields],
    ) -> Watcher[AnyStr]:
        """Watch a key, prefix or range from now on, or from `start_revision`.

        Returns:
            a `Watcher`, which resumes after outages without missing or repeating an event.

        Raises:
            WatchCanceled: the server refused the watch.
        """
        opening = partial(
            self._async.events, key, prefix=prefix, start_revision=start_revision, **fields
        )
        return open_resource(self._async._connection, opening, Watcher)

    def mirror[AnyStr: (str, bytes)](self, prefix: AnyStr) -> Mirror[AnyStr]:
        """Return a `Mirror` of the keys under a prefix, which stays current until it is closed."""
        mirror = Mirror(self._async._connection, prefix)
        run(mirror._start())
        return mirror

    def lease(self, ttl: float = TTL_S, *, renew: bool = True) -> Lease:
        """Grant a lease, and return it as a `Lease`.

        Args:
            ttl: seconds that the lease lasts without a renewal. With a TTL under 5 s, the lease may
                expire during a leader election.
            renew: keep renewing the lease in the background, until you close the lease or the
                client. With False, the client does not renew the lease, and closing the client does
                not revoke it.
        """
        opening = partial(self._async.lease, ttl, renew=renew)
        return open_resource(self._async._connection, opening, Lease)

    def lock(self, name: Data, *, ttl: float = TTL_S, timeout_s: float | None = None) -> Lock:
        """Wait for a lock, and return it as a `Lock`.

        The lock is compatible with ``etcdctl lock``, and is not reentrant.

        Do not store data under ``name/``. Every key with that prefix counts as a caller in line for
        the lock, and a new caller waits until all older keys there are deleted.

        Args:
            ttl: seconds after which a dead holder loses the lock.
            timeout_s: how long to wait. None waits forever, and 0 tries once.

        Raises:
            LockTimeout: the lock was not acquired in time.
        """
        opening = partial(self._async.lock, name, ttl=ttl, timeout_s=timeout_s)
        return open_resource(self._async._connection, opening, Lock)

    def election[AnyStr: (str, bytes)](
        self, name: AnyStr, *, ttl: float = TTL_S
    ) -> Election[AnyStr]:
        """Return an `Election`. A leader that dies is replaced after `ttl` seconds."""
        return Election(self._async.election(name, ttl=ttl))

    def semaphore(
        self, name: Data, limit: int, *, ttl: float = TTL_S, timeout_s: float | None = None
    ) -> Lock:
        """Wait for a `Lock` that up to `limit` callers may hold at once, and return it.

        Raises:
            LockTimeout: the lock was not acquired within `timeout_s`.
            ValueError: another caller passed a different `limit`, or another key is in the way.
        """
        opening = partial(self._async.semaphore, name, limit, ttl=ttl, timeout_s=timeout_s)
        return open_resource(self._async._connection, opening, Lock)

    def queue[AnyStr: (str, bytes)](self, name: AnyStr, *, ttl: float = TTL_S) -> Queue[AnyStr]:
        """Return a `Queue`. If a worker dies, its job returns to the queue after `ttl` seconds."""
        return Queue(self._async.queue(name, ttl=ttl))

    def register(self, key: Data, value: Data = b"", *, ttl: float = TTL_S) -> Registration:
        """Keep a key in the store while this process lives, and return the `Registration`.

        If the process crashes, the key is deleted `ttl` seconds later. While the process lives, the
        client watches the key. It writes the key again as soon as the key is deleted or the key's
        lease is lost. Other clients can overwrite the key.

        If that write fails because of an outage, the client waits 0.5 s before it retries. After an
        error such as `NoSpace`, it waits `ttl` seconds.
        """
        opening = partial(self._async.register, key, value, ttl=ttl)
        return open_resource(self._async._connection, opening, Registration)

    def namespace(self, prefix: Data) -> Self:
        """Return a client that adds a prefix to every key, and strips it from the results.

        The prefix also applies to watches, locks and queues, but not to the keys in a role's
        permissions. Closing the new client ends only the leases and watches that were created
        through it. The original client stays open.
        """
        inner = copy.copy(self)
        inner._async = self._async.namespace(prefix)
        return inner

    @property
    def json(self) -> ClientJson:
        """A `ClientJson`, which has `put`, `value`, `update`, `mirror` and `queue` for JSON."""
        return ClientJson(self)

    barrier = delegated(AsyncClient.barrier)
    watch = iterating(AsyncClient.watch)
    history = delegated(AsyncClient.history)
    status = blocking(AsyncClient.status)
    members = blocking(AsyncClient.members)
    compact = blocking(AsyncClient.compact)
    snapshot = iterating(AsyncClient.snapshot)

    add_member = blocking(AsyncClient.add_member)
    promote_member = blocking(AsyncClient.promote_member)
    update_member = blocking(AsyncClient.update_member)
    remove_member = blocking(AsyncClient.remove_member)
    move_leader = blocking(AsyncClient.move_leader)
    list_alarms = blocking(AsyncClient.list_alarms)
    disarm_alarms = blocking(AsyncClient.disarm_alarms)
    defragment = blocking(AsyncClient.defragment)
    hash_kv = blocking(AsyncClient.hash_kv)
    grant_lease = blocking(AsyncClient.grant_lease)
    renew_lease = blocking(AsyncClient.renew_lease)
    revoke_lease = blocking(AsyncClient.revoke_lease)
    get_lease = blocking(AsyncClient.get_lease)
    list_leases = blocking(AsyncClient.list_leases)

    add_user = blocking(AsyncClient.add_user)
    get_user = blocking(AsyncClient.get_user)
    list_users = blocking(AsyncClient.list_users)
    delete_user = blocking(AsyncClient.delete_user)
    change_password = blocking(AsyncClient.change_password)
    grant_role = blocking(AsyncClient.grant_role)
    revoke_role = blocking(AsyncClient.revoke_role)
    add_role = blocking(AsyncClient.add_role)
    get_role = blocking(AsyncClient.get_role)
    list_roles = blocking(AsyncClient.list_roles)
    delete_role = blocking(AsyncClient.delete_role)
    grant_permission = blocking(AsyncClient.grant_permission)
    revoke_permission = blocking(AsyncClient.revoke_permission)
    enable_auth = blocking(AsyncClient.enable_auth)
    disable_auth = blocking(AsyncClient.disable_auth)
    auth_status = blocking(AsyncClient.auth_status)

    call = blocking(AsyncClient.call)
