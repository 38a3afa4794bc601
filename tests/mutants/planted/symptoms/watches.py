"""Experiments for the bugs of watches."""

from kvstore.pb import rpc_pb2
from kvstore.testing import User
from tests.harness.processes import watch_call
from tests.mutants.planted.symptoms.stage import (
    NEVER_S,
    USERS,
    Stage,
    error_of,
    has_crashed,
    log_in,
    watch_stream,
)

RESTRICTED = {"app": User("secret", read=["open"], write=["open"])}


def stale_token_of_a_watch_called_not_permitted(stage: Stage) -> bool:
    client = stage.cluster(users=USERS).client(0)
    with watch_stream(log_in(client, "app", "secret")) as (create, responses):
        create(b"k")
        assert not next(responses).canceled
        change = rpc_pb2.AuthUserChangePasswordRequest(name="app", password="new")
        log_in(client).call("Auth/UserChangePassword", change)
        create(b"k")
        return "permission denied" in next(responses).cancel_reason


def refused_watch_ends_watch_zero(stage: Stage) -> bool:
    app = log_in(stage.cluster(users=RESTRICTED).client(0), "app", "secret")
    with watch_stream(app, NEVER_S) as (create, responses):
        create(b"open")
        assert not next(responses).canceled
        create(b"closed")
        refusal = next(responses)
        app.put(b"open")
        return refusal.watch_id == 0 and bool(error_of(lambda: next(responses)))


def catching_up_reads_an_unmapped_file(stage: Stage) -> bool:
    cluster = stage.cluster()
    client = cluster.client(0)
    client.put_many([b"k/%d" % number for number in range(3000)])
    for _ in range(15):
        with watch_call(client) as watches:
            # Different ranges share no reads, so the member is busy with them for a while.
            for end in range(100):
                create = rpc_pb2.WatchCreateRequest(
                    key=b"k/", range_end=b"l%d" % end, start_revision=1, filters=["NOPUT"]
                )
                watches._requests.put(rpc_pb2.WatchRequest(create_request=create))
            if error_of(watches.next) or error_of(client.defragment):
                break
    return has_crashed(cluster, 0)


def refused_watch_ends_the_reading_of_requests(stage: Stage) -> bool:
    app = log_in(stage.cluster(users=RESTRICTED).client(0), "app", "secret")
    with watch_stream(app, NEVER_S) as (create, responses):
        create(b"closed")
        assert next(responses).canceled
        create(b"open")
        return bool(error_of(lambda: next(responses)))
