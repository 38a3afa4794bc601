"""Forks and green threads: everything works, or says at once why it cannot."""

import os
import signal
import socket
import subprocess
import sys
import textwrap
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.client.peers import WAIT_S, eventually
from tests.clients.install import EVENTLET

pytestmark = pytest.mark.medium

GEVENT = "from gevent import monkey; monkey.patch_all()\n"
START = """
import asyncio, gc, multiprocessing, os, sys, threading, time
from kvstore.client import *
gc.freeze()  # or each child would copy all modules when it exits
etcd = Client(timeout_s=60, dial_timeout_s=60)

def in_child(function):
    sys.stdout.flush()
    if (pid := os.fork()) == 0:
        try:
            print(function())
        except (RuntimeError, ClientError) as error:
            print(type(error).__name__, error)
        sys.exit()
    assert os.waitpid(pid, 0)[1] == 0

async def read():
    async with AsyncClient(timeout_s=60, dial_timeout_s=60) as own:
        return await own.value("k")
"""


@pytest.fixture
def run(shared_etcd):
    """Runs a script, which finds the cluster in its environment, and returns its lines."""

    def run(script, patch="", **variables):
        command = [sys.executable, "-Wignore", "-c", patch + START + textwrap.dedent(script)]
        pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
        with subprocess.Popen(
            command, env=os.environ | variables, start_new_session=True, **pipes
        ) as process:
            try:
                out, err = process.communicate(timeout=2 * WAIT_S)
            except subprocess.TimeoutExpired:
                os.killpg(process.pid, signal.SIGKILL)
                raise
        assert process.returncode == 0 and "Traceback" not in err, err
        return out.splitlines()

    return run


@pytest.mark.parametrize(
    ("patch", "variables"),
    [
        ("", {}),
        pytest.param(GEVENT, {}, marks=pytest.mark.long),
        pytest.param("", {"GRPC_ENABLE_FORK_SUPPORT": "1"}, marks=pytest.mark.long),
    ],
    ids=["threads", "gevent", "grpcio's own hooks"],
)
def test_an_inherited_client_and_mirror_work_and_the_parent_misses_nothing(run, patch, variables):
    script = """
        mirror, events, held = etcd.mirror("k"), etcd.events("k"), etcd.lock("parent", ttl=60)
        election = etcd.election("child", ttl=60)
        def work():
            assert mirror.get("k") == etcd.value("k") and mirror.connected
            with election.campaign("me") as term, etcd.events("k") as own:
                term.put("k", str(n))
                assert mirror.wait_for(lambda: mirror.get("k") == str(n), 60)
                value = own.poll(60).value
            etcd.close()
            return value
        for n in range(5):
            in_child(work)
            held.put("k", "parent")
        print(*(events.poll(60).value for _ in range(10)))
    """
    *children, parent = run(script, patch, **variables)
    assert children == list("01234")
    assert parent == " ".join(f"{n} parent" for n in range(5))


def test_writes_of_other_threads_are_not_disturbed_by_forks(run):
    script = """
        stop, counts = threading.Event(), []
        def write():
            while not stop.is_set():
                counts.append(etcd.put("n"))
        threads = [threading.Thread(target=write) for _ in range(3)]
        for thread in threads:
            thread.start()
        for _ in range(5):
            in_child(lambda: etcd.put("k") and "written")
        stop.set()
        for thread in threads:
            thread.join()
        print(etcd.entry("n").version == len(counts))
    """
    assert run(script) == [*["written"] * 5, "True"]


def test_a_watch_and_a_lease_make_progress_while_the_program_keeps_forking(run):
    script = """
        lease, events = etcd.lease(60), etcd.events("k")
        def work():
            for n in range(3):
                lease.renew()
                etcd.put("k", str(n))
                print(events.poll(60).value, flush=True)
        worker = threading.Thread(target=work)
        for n in range(5000):
            if (pid := os.fork()) == 0:
                os._exit(0)
            os.waitpid(pid, 0)
            if n == 1:
                worker.start()
            elif n > 1 and not worker.is_alive():
                break
        print(worker.is_alive())
    """
    assert run(script) == ["0", "1", "2", "False"]


def test_what_belongs_to_the_parent_says_so_and_is_left_alone(run):
    script = """
        lock, events, raw = etcd.lock("job", ttl=60), etcd.events("k"), etcd.watch("k")
        next(raw)
        for use in (events.poll, raw.__next__, lambda: lock.put("k"), lambda: lock.lost.reason):
            in_child(use)
        in_child(lambda: (events.connected, lock.release(), events.close(), etcd.close()))
        lock.put("k", "still held")
        print(events.poll(60).value)
    """
    *refusals, closing, parent = run(script)
    assert [line.split()[0] for line in refusals] == ["Closed", "Closed", "LockLost", "it"]
    assert all("create it after the fork" in line for line in refusals)
    assert (closing, parent) == ("(False, None, None, None)", "still held")


@pytest.mark.long
def test_a_child_renews_its_own_leases_and_not_its_parents(run):
    script = """
        parents, manual = etcd.lease(4), etcd.lease(60, renew=False)
        def work():
            manual.renew()
            own, as_old = etcd.lease(4), etcd.lease(4, renew=False)
            return as_old.lost.wait(60), own.lost.wait(1), parents.lost.is_set()
        in_child(work)
        print(parents.lost.is_set())
    """
    assert run(script) == ["(True, False, True)", "False"]


@pytest.mark.parametrize(
    "method", ["fork", "forkserver", pytest.param("spawn", marks=pytest.mark.long)]
)
@pytest.mark.long
def test_the_workers_of_a_pool_take_turns_while_the_parent_holds_a_lock(run, tmp_path, method):
    (tmp_path / "work.py").write_text(
        textwrap.dedent("""
            from kvstore.client import Client
            def count(_):
                with Client(timeout_s=60, dial_timeout_s=60) as etcd, etcd.lock("n") as lock:
                    return int(lock.update("count", lambda old: str(int(old or 0) + 1)))
        """)
    )
    script = f"""
        sys.path.append({str(tmp_path)!r})
        import work
        with etcd.lock("job", ttl=60) as lock, etcd.mirror("count") as mirror:
            with multiprocessing.get_context({method!r}).Pool(2) as pool:
                print(sorted(pool.map(work.count, range(6))))
            print(mirror.wait_for(lambda: mirror.get("count") == "6", 60), lock.lost.is_set())
    """
    assert run(script) == ["[1, 2, 3, 4, 5, 6]", "True False"]


def test_a_child_of_an_open_async_client_gets_an_error_and_a_later_child_works(run):
    script = """
        def work():
            with concurrent.futures.ThreadPoolExecutor() as pool:
                return pool.submit(lambda: asyncio.run(read())).result()
        async def main():
            async with AsyncClient(timeout_s=60, dial_timeout_s=60) as client:
                await client.put("k", "stored")
                mirror = await client.mirror("k")
                process = multiprocessing.get_context("fork").Process(target=report, args=[mirror])
                process.start()
                process.join()
                assert process.exitcode == 0, process.exitcode
        def report(mirror):
            for use in (work, lambda: etcd.get("k"), lambda: mirror["k"]):
                try:
                    use()
                except (RuntimeError, Closed) as error:
                    print(error, flush=True)
        import concurrent.futures
        asyncio.run(main())
        in_child(work)
    """
    own, blocking, mirror, later = run(script)
    assert own == blocking and "parent was using AsyncClient" in own and "'spawn'" in own
    assert "create it after the fork" in mirror
    assert later == "stored"


@pytest.mark.long
def test_an_async_watch_outlasts_forks_and_crashes_no_child(run):
    script = """
        async def main():
            async with AsyncClient(timeout_s=60, dial_timeout_s=60) as client:
                async with client.events("k") as events:
                    for n in range(20):
                        await client.put("k", str(n))
                        assert (await events.poll(60)).value == str(n)
                        if (pid := os.fork()) == 0:
                            time.sleep(0.02)
                            os._exit(0)
                        print(os.waitpid(pid, 0)[1])
        asyncio.run(main())
    """
    assert run(script) == ["0"] * 20


def test_a_stream_that_cannot_be_paused_goes_on_and_the_child_is_told(run):
    script = """
        from kvstore.client import forks
        from kvstore.pb import rpc_pb2
        forks.DRAIN_S = 0.05
        request = rpc_pb2.WatchRequest(create_request={"key": b"k"})
        stream = etcd.call("Watch/Watch", iter([request]))
        next(stream)
        in_child(lambda: etcd.get("k"))
        etcd.put("k", "seen")
        print(next(stream).events[0].kv.value)
        stream.cancel()
    """
    child, parent = run(script)
    assert child.startswith("RuntimeError") and "stream under way" in child
    assert parent == "b'seen'"


def test_a_thread_is_judged_by_its_code_and_not_by_its_name(run):
    script = """
        import concurrent.futures, grpc
        def _serve():
            threading.Event().wait()
        threading.Thread(target=_serve, daemon=True).start()
        in_child(lambda: etcd.put("k") and "written")
        server = grpc.server(concurrent.futures.ThreadPoolExecutor())
        server.start()
        for thread in threading.enumerate():
            thread.name = "renamed"
        sys.exit = lambda: sys.stdout.flush() or os._exit(0)
        in_child(lambda: etcd.put("k") and "written")
    """
    harmless, beside_a_server = run(script)
    assert harmless == "written"
    assert beside_a_server.startswith("RuntimeError") and "under way" in beside_a_server


@pytest.mark.long
def test_a_child_works_beside_the_programs_own_stream(run):
    script = """
        from kvstore.pb import rpc_pb2
        def requests():
            yield rpc_pb2.WatchRequest(create_request={"key": b"other"})
            threading.Event().wait()
        etcd.put("k", "stored")
        own = Rpcs(open_channel(os.environ["ETCDCTL_ENDPOINTS"]))["Watch/Watch"](requests())
        next(own)
        sys.exit = lambda: sys.stdout.flush() or os._exit(0)
        in_child(lambda: etcd.value("k"))
        sys.exit()
    """
    assert run(script) == ["stored"]


def test_after_a_fork_without_hooks_the_child_is_told_before_it_starts_a_thread(run):
    script = """
        import _thread, ctypes
        mirror, lock = etcd.mirror("k"), etcd.lock("job", ttl=60)
        if ctypes.PyDLL(None).fork() == 0:  # as uWSGI forks
            _thread.start_new_thread = lambda *_: os._exit(1)
            for use in (mirror.copy, lambda: etcd.lock("k"), lambda: Client().get("k")):
                try:
                    use()
                except RuntimeError as error:
                    print(error, flush=True)
            lock.release(), mirror.close(), etcd.close()
            os._exit(0)
        assert os.wait()[1] == 0
    """
    refusals = run(script)
    assert len(refusals) == 3
    assert all("--lazy-apps or --py-call-uwsgi-fork-hooks" in line for line in refusals)


def test_after_a_fork_without_hooks_new_threads_may_reuse_an_idle_workers_stack(run):
    script = """
        import ctypes
        from kvstore.client import worker_pool
        worker_pool.IDLE_S = 600
        threading.stack_size(2**20)  # too small for grpcio's threads, so that ours get the stack
        etcd.put("k", "stored")
        while not any(f.f_code.co_name == "_next_message" for f in sys._current_frames().values()):
            time.sleep(0.01)
        if ctypes.PyDLL(None).fork() == 0:
            together = threading.Barrier(16)
            def overwrite_stack(depth=200):
                return list(map(overwrite_stack, [depth - 1])) if depth else together.wait()
            threads = [threading.Thread(target=overwrite_stack) for _ in range(together.parties)]
            for step in (threading.Thread.start, threading.Thread.join):
                list(map(step, threads))
            print(etcd.value("k"), flush=True)
            os._exit(0)
        assert os.wait()[1] == 0
    """
    assert run(script) == ["stored"]


@pytest.mark.parametrize(
    ("before", "expected"), [("", "None"), ("etcd.get('k')", "unset that variable")]
)
def test_a_fork_without_hooks_needs_grpcios_support_only_after_a_call(run, before, expected):
    script = f"""
        import ctypes
        {before}
        os.fork = ctypes.PyDLL(None).fork
        sys.exit = lambda: sys.stdout.flush() or os._exit(0)
        in_child(lambda: etcd.value("k"))
    """
    (line,) = run(script, GRPC_ENABLE_FORK_SUPPORT="0")
    assert line.endswith(expected)


@pytest.mark.long
def test_under_gevent_the_collector_and_a_kill_leave_no_lock_held(run):
    script = """
        import gevent
        def hold(client, name):
            with client, client.lock(name, ttl=600):
                yield
        cycle = [hold(Client(timeout_s=60, dial_timeout_s=60), "collected")]
        cycle.append(cycle)
        next(cycle[0])
        del cycle
        gevent.get_hub().threadpool.apply(gc.collect)
        own = Client(timeout_s=60, dial_timeout_s=60)
        own.lock("killed", ttl=600)
        time.sleep(1.1)  # so that the client checks its member first
        closing = gevent.spawn(own.close)
        gevent.sleep(0)
        closing.kill()
        print(*(etcd.lock(name, timeout_s=60).lost.is_set() for name in ("collected", "killed")))
    """
    assert run(script, GEVENT) == ["False False"]


@pytest.mark.long
def test_without_fork_support_only_the_programs_own_channels_are_an_obstacle(run):
    script = """
        etcd.put("k", "stored")
        in_child(lambda: etcd.value("k"))
        own = open_channel(os.environ["ETCDCTL_ENDPOINTS"])
        etcd.get("k")
        sys.exit = lambda: sys.stdout.flush() or os._exit(0)
        in_child(lambda: etcd.value("k"))
    """
    first, second = run(script, GRPC_ENABLE_FORK_SUPPORT="0")
    assert first == "stored" and "GRPC_ENABLE_FORK_SUPPORT" in second


@pytest.mark.parametrize(
    "patch", ["", pytest.param(GEVENT, marks=pytest.mark.long)], ids=["threads", "gevent"]
)
@pytest.mark.long
def test_a_child_may_close_all_descriptors(run, patch):
    script = """
        import subprocess
        mirror = etcd.mirror("k")
        for _ in range(20):
            etcd.put("k", "stored")
            subprocess.run(["true"], preexec_fn=os.setsid, check=True)
        if "gevent" not in sys.modules:  # it has descriptors of its own
            in_child(lambda: os.closerange(3, 1024) or mirror["k"] + etcd.value("k"))
    """
    assert run(script, patch) == ([] if patch else ["storedstored"])


def test_under_gevent_an_interrupted_call_and_a_real_thread_do_no_harm(run):
    script = """
        import gevent
        with gevent.Timeout(0.05, False):
            for _ in range(100_000):
                etcd.put("k", "stored")
        etcd.put("k", "stored")
        in_child(lambda: etcd.value("k"))
        def job():
            try:
                print(etcd.value("k"))
                etcd.events("k")
            except RuntimeError as error:
                print(error)
        gevent.get_hub().threadpool.apply(job)
    """
    child, call, stream = run(script, GEVENT)
    assert child == call == "stored" and "in a real thread" in stream


@pytest.mark.long
def test_a_client_that_was_used_before_the_patching_goes_on(run):
    script = f"""
        etcd.put("k", "early")
        {GEVENT}
        # gevent 26.9's own fork hook fails beside any thread that predates the patching.
        sys.unraisablehook = lambda e: "_set_done" in str(e.exc_value) or sys.__unraisablehook__(e)
        with etcd, etcd.events("k") as events:
            etcd.put("k", "late")
            print(events.poll(60).value)
            in_child(lambda: etcd.value("k"))
    """
    assert run(script) == ["late", "late"]


@pytest.mark.long
def test_patching_while_a_lease_is_renewed_is_named(run):
    script = f"""
        etcd.lease(600)
        {GEVENT}
        try:
            etcd.events("k")
        except RuntimeError as error:
            print(error)
    """
    (refusal,) = run(script)
    assert "patch_all() first" in refusal


@pytest.mark.long
def test_greenlets_take_turns_although_threads_are_not_patched(run):
    script = """
        import gevent
        def hold():
            with etcd.lock("job", ttl=60) as lock:
                gevent.sleep(0.01)
                lock.update("n", lambda n: str(int(n or 0) + 1))
        events = etcd.events("n")
        jobs = [gevent.spawn(hold) for _ in range(3)]
        print(*(events.poll(60).value for _ in jobs))
    """
    assert run(script, GEVENT.replace("()", "(thread=False)")) == ["1 2 3"]


@pytest.mark.parametrize(
    "when", ["first", pytest.param("after the first call", marks=pytest.mark.long)]
)
@pytest.mark.long
def test_many_greenlets_watch_and_take_turns(run, when):
    script = f"""
        {"" if when == "first" else "etcd.put('early'); " + GEVENT}
        import gevent
        clients = [Client(timeout_s=60, dial_timeout_s=60) for _ in range(12)] + [etcd]
        watches = [client.events("n") for client in clients]
        def count(client):
            with client.lock("job", ttl=60):
                n = int(client.value("n") or 0)
                time.sleep(0.001)
                client.put("n", str(n + 1))
        gevent.joinall([gevent.spawn(count, client) for client in clients], raise_error=True)
        print(etcd.value("n"), *{{watch.poll(60).value for watch in watches}})
        try:
            asyncio.run(read())
        except RuntimeError as error:
            print(error)
    """
    counted, refusal = run(script, GEVENT if when == "first" else "")
    assert counted == "13 1" and "gevent" in refusal


@pytest.mark.long
@pytest.mark.skipif(not EVENTLET.exists(), reason="eventlet is not installed: run `make tools`")
def test_under_eventlet_calls_work_and_streams_are_refused(run):
    script = """
        etcd.put("k", "stored")
        for use in (etcd.lock, etcd.events, etcd.mirror, lambda _: etcd.lease()):
            try:
                use("job")
            except RuntimeError as error:
                print(error)
        print(*(entry.value for entry in etcd.scan("")))
    """
    *refusals, stored = run(
        script, "import eventlet; eventlet.monkey_patch()\n", PYTHONPATH=str(EVENTLET)
    )
    assert len(refusals) == 4 and all("eventlet" in line and "gevent" in line for line in refusals)
    assert stored == "stored"


@pytest.mark.parametrize(
    ("worker", "options", "config"),
    [
        ("sync", ["--preload"], ""),
        pytest.param("gevent", ["--preload"], "", marks=pytest.mark.long),
        pytest.param("gevent", ["--preload"], GEVENT, marks=pytest.mark.long, id="patched early"),
        pytest.param("gevent", [], "", marks=pytest.mark.long),
        pytest.param("gthread", ["--preload", "--threads=4"], "", marks=pytest.mark.long),
    ],
)
@pytest.mark.long
def test_gunicorn_serves_replaces_workers_and_stops(shared_etcd, tmp_path, worker, options, config):
    (tmp_path / "config.py").write_text(
        config + "def post_worker_init(worker): worker.log.info('worker is ready')"
    )
    log = tmp_path / "log"
    with socket.create_server(("127.0.0.1", 0)) as listener, log.open("w") as output:
        url = f"http://127.0.0.1:{listener.getsockname()[1]}"
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))

        def ask(_):
            with opener.open(url, timeout=WAIT_S) as answer:
                return tuple(map(int, answer.read().split()))

        command = [
            sys.executable,
            "-m",
            "gunicorn",
            "tests.client.web_app",
            *options,
            "--workers=2",
            f"--worker-class={worker}",
            f"--bind=fd://{listener.fileno()}",
            "--timeout=120",
            "--graceful-timeout=120",
            f"--config={tmp_path / 'config.py'}",
        ]
        with subprocess.Popen(
            command,
            env=os.environ | {"HOME": str(tmp_path), "XDG_RUNTIME_DIR": str(tmp_path)},
            pass_fds=[listener.fileno()],
            stderr=output,
            start_new_session=True,
        ) as master:
            try:
                with ThreadPoolExecutor(6) as pool:
                    answers = list(pool.map(ask, range(12)))
                    workers = {pid for _, pid in answers}
                    for pid in workers:
                        os.kill(pid, signal.SIGTERM)
                    eventually(lambda: log.read_text().count("is ready") == 2 + len(workers))
                    answers += pool.map(ask, range(6))
                master.terminate()
                assert master.wait(WAIT_S) == 0
            finally:
                if master.poll() is None:
                    os.killpg(master.pid, signal.SIGKILL)
    assert sorted(count for count, _ in answers) == list(range(1, 19))
    assert "Traceback" not in log.read_text() and "SIGKILL" not in log.read_text(), log.read_text()
