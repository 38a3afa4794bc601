"""What is special to threads or to asyncio: cancellation, clean-up, imports and names."""

import asyncio
import inspect
import subprocess
import sys
import threading

import pytest

import kvstore.client
from kvstore.client import AsyncClient, Client
from tests.client import interrupted
from tests.client.peers import WAIT_S, eventually


@pytest.mark.parametrize("name", [n for n in kvstore.client.__all__ if n.startswith("Async")])
def test_both_variants_have_the_same_methods_and_parameters(name):
    def methods(cls):
        return {
            name: [(p.name, p.default) for p in inspect.signature(method).parameters.values()]
            for name, method in inspect.getmembers(cls, inspect.isfunction)
            if name[0] != "_" or (name == "__init__" and "Client" in cls.__name__)
        }

    blocking = getattr(kvstore.client, name.removeprefix("Async"))
    assert methods(blocking) == methods(getattr(kvstore.client, name))


@pytest.mark.medium
def test_importing_the_client_loads_nothing_of_the_server():
    script = "import sys, kvstore.client; print(*sys.modules)"
    modules = subprocess.check_output([sys.executable, "-c", script], text=True).split()
    ours = {name.split(".")[1] for name in modules if name.startswith("kvstore.")}
    assert ours == {"api", "client", "pb", "system", "text", "tls"}
    assert not {"raft", "jepsen", "lmdb", "cryptography"} & set(modules)


@pytest.mark.medium
def test_cancelled_tasks_lose_no_event_and_leave_no_key_or_task(shared_etcd):
    client = AsyncClient(shared_etcd.endpoints, timeout_s=WAIT_S)

    async def main():
        async with client, client.lock("job", ttl=60), client.events("job/", prefix=True) as events:
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(anext(events), 0.01)
            waiter = asyncio.create_task(client.lock("job", ttl=600))
            assert not (await events.poll(WAIT_S)).deleted
            waiter.cancel()
            assert (await events.poll(WAIT_S)).deleted
            await asyncio.wait([waiter])
            assert waiter.cancelled()
            await client.mirror("left open")
        assert not [task for task in asyncio.all_tasks() if task.get_name() == "kvstore.client"]

    asyncio.run(main())


@pytest.mark.medium
def test_an_async_client_names_the_mistake_of_a_second_loop(shared_etcd):
    client = AsyncClient(shared_etcd.endpoints)
    asyncio.run(client.get("k"))
    with pytest.raises(RuntimeError, match="event loop of its first call"):
        asyncio.run(client.get("k"))
    asyncio.run(client.close())


@pytest.mark.medium
def test_a_blocking_watch_outlives_an_event_loop_in_its_thread(shared_etcd):
    client = shared_etcd.client()
    responses = client.watch("k")

    async def main():
        next(responses)
        client.put("k", "v")

    asyncio.run(main())
    assert next(responses).events[0].kv.value == b"v"


@pytest.mark.medium
def test_finished_and_abandoned_work_leaves_no_thread(shared_etcd):
    client = shared_etcd.client()
    before = set(threading.enumerate())
    with client.lock("job") as lock, client.mirror("k"):
        next(client.events("k", start_revision=lock.put("k").header.revision))
        next(client.watch("k"))
        client.history("k")
    eventually(lambda: not set(threading.enumerate()) - before)


@pytest.mark.medium
def test_arguments_may_be_none_a_call_may_stream_and_a_closed_client_raises(shared_etcd):
    with Client(tuple(shared_etcd.endpoints), timeout_s=None, dial_timeout_s=0) as client:
        client.put(key=b"k", value=None, lease=0)
        assert client.get(b"k", range_end=None).kvs[0].value == b""
        request = kvstore.pb.rpc_pb2.SnapshotRequest()
        assert next(client.call("Maintenance/Snapshot", request)).blob
    with pytest.raises(ValueError, match="closed"):
        client.get(b"k")


@pytest.mark.medium
def test_a_task_that_is_cancelled_while_it_releases_still_releases(shared_etcd):
    async def hold(client):
        async with client.lock("job", ttl=600, timeout_s=WAIT_S):
            asyncio.current_task().cancel()

    async def main():
        async with AsyncClient(shared_etcd.endpoints, timeout_s=WAIT_S) as client:
            for _ in range(2):
                with pytest.raises(asyncio.CancelledError):
                    await asyncio.create_task(hold(client))

    asyncio.run(main())
    assert shared_etcd.client().get("job/", prefix=True).count == 0


def run_script(cluster, script):
    start = f"import os, sys, kvstore.client as k\netcd = k.Client({cluster.endpoints})\nif True:"
    return subprocess.check_output([sys.executable, "-c", start + script], timeout=WAIT_S)


@pytest.mark.medium
def test_the_first_calls_import_nothing_because_an_import_can_lose_ctrl_c(shared_etcd):
    script = """
        before = set(sys.modules)
        with etcd, etcd.events("k"), etcd.lock("job"):
            etcd.get("k")
        print(*set(sys.modules) - before)
    """
    assert run_script(shared_etcd, script).split() == []


@pytest.mark.medium
@pytest.mark.parametrize("count", [6, pytest.param(40, marks=pytest.mark.long)])
@pytest.mark.parametrize("name", interrupted.PROGRAMS)
def test_ctrl_c_at_drawn_points_hangs_neither_the_program_nor_its_other_watch(
    shared_etcd, name, count
):
    endpoint, seed = shared_etcd.endpoints[0], "1"
    command = [sys.executable, interrupted.__file__, endpoint, name, str(count), seed]
    done = subprocess.run(command, capture_output=True, text=True, check=True)
    *failures, reached = done.stdout.splitlines()
    assert not failures, done.stderr
    assert int(reached) >= count // 2


@pytest.mark.medium
def test_the_interpreter_ends_although_a_stopped_thread_holds_the_lock_of_a_stream(shared_etcd):
    script = """
        import gc, threading
        from kvstore.client.stream import Stream
        revision = etcd.put("k", "1").header.revision
        events = etcd.watch("k", start_revision=revision)
        next(events)
        [stream] = [each for each in gc.get_objects() if type(each) is Stream]
        holder = threading.Thread(target=stream._call._state.condition.acquire)
        holder.start()
        holder.join()
        call, stream._call = stream._call, None
        print("ends")
    """
    assert run_script(shared_etcd, script).split() == [b"ends"]


SUSPENDED_AT_EXIT = """
        def work():
            with etcd, etcd.lock("job", ttl=600), etcd.events("k"), etcd.mirror("k"):
                yield
        suspended = work()
        next(suspended)
        del work
"""


@pytest.mark.medium
def test_a_block_that_ends_with_the_interpreter_releases_its_lock(shared_etcd):
    run_script(shared_etcd, SUSPENDED_AT_EXIT)
    assert shared_etcd.client().get("job/", prefix=True).count == 0


@pytest.mark.medium
@pytest.mark.parametrize(
    "security",
    [
        pytest.param("plain", marks=pytest.mark.etcd(size=1)),
        pytest.param(
            "secure", marks=pytest.mark.etcd(size=1, tls="mutual", users={"app": "secret"})
        ),
    ],
)
def test_it_does_so_although_the_stopped_threads_hold_every_lock_of_the_client(etcd, security):
    script = """
        import gc, threading, grpc._observability
        from kvstore.client.ending import Mutex

        def hold_all():
            for each in gc.get_objects():
                if type(each) is Mutex:
                    each.__enter__()
                elif type(each) is grpc._channel.Channel:
                    state = [x for x in gc.get_referents(each._channel) if "State" in repr(x)][0]
                    [lock] = [x for x in gc.get_referents(state) if type(x) is threading.Condition]
                    lock.acquire()
            grpc._observability._plugin_lock.acquire()

        holder = threading.Thread(target=hold_all)
        holder.start()
        holder.join()
        del hold_all
    """
    start = "import kvstore.client as k\netcd = k.Client()\nif True:"
    command = [sys.executable, "-c", start + SUSPENDED_AT_EXIT + script]
    done = subprocess.run(command, capture_output=True, timeout=WAIT_S, check=True)
    assert not done.stderr, done.stderr.decode()
    assert etcd.client().get("job/", prefix=True).count == 0


@pytest.mark.medium
def test_a_forked_child_leaves_its_parents_lock_alone(shared_etcd):
    script = """
        try:
            with etcd, etcd.lock("job", ttl=60) as lock:
                if os.fork() == 0:
                    sys.exit()
                os.wait()
                print(etcd.get(lock.key).count)
        except SystemExit:
            os._exit(0)
    """
    assert run_script(shared_etcd, script) == b"1\n"
