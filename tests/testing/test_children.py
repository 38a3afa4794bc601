"""A test's processes use its cluster, however and whenever they were started."""

import os
import subprocess

import pytest

from kvstore.cluster.kubernetes.programs import KUBECTL, require
from kvstore.testing.fixtures.variables import KUBECONFIG_TOO_EARLY
from tests.kube.control_plane import missing, without_controllers

WORKERS = """
import functools, multiprocessing, os, subprocess, sys, types
from concurrent.futures import ProcessPoolExecutor
from multiprocessing.managers import BaseManager

def write(key):
    from kvstore.client import Client
    with Client(timeout_s=60, dial_timeout_s=60) as client:
        client.put(key)

def keep_client():
    global KEPT
    from kvstore.client import Client
    KEPT = Client(timeout_s=60, dial_timeout_s=60)

def use_kept_client():
    KEPT.put("kept")

def variable(name="ETCDCTL_ENDPOINTS"):
    return os.environ.get(name)

def set_variable(value):
    os.environ["ETCDCTL_ENDPOINTS"] = value

def in_new_process(function, *args):
    with ProcessPoolExecutor(1) as executor:
        return executor.submit(function, *args).result(60)

def variable_beside_the_flag():
    words = ["sh", "-c", "printenv ETCDCTL_ENDPOINTS", "etcdctl", "--endpoints=127.0.0.1:1"]
    return subprocess.run(words, capture_output=True, text=True).stdout

def serve(receive, send):
    for function, args in iter(functools.partial(call, *receive), None):
        call(*send, function(*args))

def call(owner, name, *args):
    return getattr(owner, name)(*args)

class Caller:
    def call(self, function, args):
        return function(*args)

class Manager(BaseManager):
    pass

Manager.register("Caller", Caller)

def start(kind, method, stack):
    '''Start a worker. Return a function that runs a function there.'''
    context = multiprocessing.get_context(method)
    if kind == "executor":
        executor = stack.enter_context(ProcessPoolExecutor(1, context))
        return lambda function, *args: executor.submit(function, *args).result(60)
    if kind == "apply":
        pool = stack.enter_context(context.Pool(1))
        return lambda function, *args: pool.apply_async(func=function, args=args).get(60)
    if kind == "map":
        pool = stack.enter_context(context.Pool(1))
        return lambda function, *args: pool.starmap_async(function, [args]).get(60)[0]
    if kind == "manager":
        caller = stack.enter_context(Manager(ctx=context)).Caller()
        return lambda function, *args: caller.call(function, args)
    ours, theirs = context.Pipe()
    if kind == "Pipe":
        receive, send = (theirs, "recv"), ours.send
    else:
        queue = getattr(context, kind)()
        receive, send = (queue, "get"), queue.put
    process = context.Process(target=serve, args=(receive, (theirs, "send")), daemon=True)
    process.start()
    theirs.close()
    stack.callback(process.join)
    stack.callback(process.kill)
    return lambda function, *args: send((function, args)) or ours.recv()
"""

NEW_PROCESSES = """
import multiprocessing, os, pytest
from workers import *

SHELL = variable()

def run(method, function, *args, **options):
    with multiprocessing.get_context(method).Pool(1, **options) as pool:
        return pool.apply_async(function, args).get(60)

{first_test}
    run("forkserver", abs, 1)

@pytest.mark.parametrize("method", multiprocessing.get_all_start_methods())
def test_a_process_uses_the_tests_cluster(etcd, method):
    process = multiprocessing.get_context(method).Process(target=write, args=["a"])
    process.start()
    process.join(60)
    assert etcd.client().get("a").count == 1
    assert run(method, variable, "ETCDCTL_USER") is None
    assert run(method, variable, initializer=set_variable, initargs=["own"]) == "own"

def test_a_test_without_a_fixture_has_the_shells_cluster():
    assert run("forkserver", variable) == SHELL
    assert run("forkserver", variable, "ETCDCTL_USER") == "developer:secret"
"""

OLD_PROCESSES = """
import contextlib, pytest
from workers import *

SHELL = variable()
STACK = contextlib.ExitStack()
KINDS = ["apply", "map", "executor", "manager", "Queue", "JoinableQueue", "SimpleQueue", "Pipe"]
RUN = dict(at_import=start("apply", {method!r}, STACK))

def teardown_module():
    STACK.close()

def test_an_earlier_test_leaves_workers():
    RUN.update((kind, start(kind, {method!r}, STACK)) for kind in KINDS)
    assert [run(variable) for run in RUN.values()] == [SHELL] * len(RUN)
    RUN["apply"](keep_client)
    RUN["map"](set_variable, "own")
    RUN["executor"](in_new_process, abs, 1)

@pytest.mark.parametrize("_", [1, 2])
def test_they_use_the_cluster_of_each_later_test(etcd, _):
    assert {{kind: run(variable) for kind, run in RUN.items()}} == dict.fromkeys(RUN, variable())
    assert RUN["executor"](in_new_process, variable) == variable()
    assert RUN["Queue"](variable_beside_the_flag) == ""
    RUN["apply"](write, "a")
    assert etcd.client().get("a").count == 1
    with pytest.raises(RuntimeError, match="not the cluster of this test's fixture"):
        RUN["apply"](use_kept_client)

def test_afterwards_they_have_their_own_variables_again():
    seen = {{kind: run(variable) for kind, run in RUN.items()}}
    assert seen == dict.fromkeys(RUN, SHELL) | dict(map="own")
"""

LATE_TASKS = """
import multiprocessing, pytest
from workers import *

EXECUTOR = ProcessPoolExecutor(1)
OURS, THEIRS = multiprocessing.Pipe()
LEFT = []

def test_tasks_are_still_pending_at_the_end(shared_etcd):
    EXECUTOR.submit(call, THEIRS, "recv_bytes")
    LEFT.extend((EXECUTOR.submit(variable), variable()) for _ in range(5))

def test_they_keep_their_tests_cluster():
    OURS.send_bytes(b"go")
    with EXECUTOR:
        assert [task.result(60) for task, _ in LEFT] == [wanted for _, wanted in LEFT]
"""

UNHARMED = """
import multiprocessing, os, pickle, socket, threading, pytest
from multiprocessing import connection, pool
from workers import *

def test_a_pool_of_threads_works(shared_etcd):
    with pool.ThreadPool(1) as threads:
        assert (threads.map(abs, [-1]), threads.apply(abs, [-2])) == ([1], 2)

def test_a_task_that_cannot_be_pickled_fails(shared_etcd):
    with ProcessPoolExecutor(1) as executor, pytest.raises(TypeError, match="pickle"):
        executor.submit(id, threading.Lock()).result(60)

def test_a_child_does_not_load_grpcio(shared_etcd):
    assert not in_new_process(eval, "'grpc' in __import__('sys').modules")

def test_a_reply_does_not_change_the_test(shared_etcd):
    in_new_process(set_variable, "own")
    assert variable() == shared_etcd.endpoints[0]

@pytest.mark.parametrize("address", [None, ("127.0.0.1", 0)])
def test_a_program_at_an_address_gets_the_plain_message(shared_etcd, address):
    with connection.Listener(address) as listener, connection.Client(listener.address) as client:
        with listener.accept() as server:
            client.send(1)
            server.send(1)
            assert server.recv_bytes() == client.recv_bytes() == pickle.dumps(1)

def test_a_pipe_stays_blocking(shared_etcd, request):
    ours, theirs = multiprocessing.Pipe()
    request.addfinalizer(lambda: socket.setdefaulttimeout(None))
    socket.setdefaulttimeout(60)
    ours.send(1)
    assert (theirs.recv(), os.get_blocking(ours.fileno())) == (1, True)
"""

KUBERNETES = """
import contextlib, pytest
from workers import *

STACK = contextlib.ExitStack()

def seen():
    location = sys.modules["kubernetes.config"].KUBE_CONFIG_DEFAULT_LOCATION
    return variable("KUBECONFIG"), location, variable("KUBERNETES_SERVICE_HOST")

def import_client():
    module = sys.modules["kubernetes.config"] = types.ModuleType("kubernetes.config")
    module.KUBE_CONFIG_DEFAULT_LOCATION = variable("KUBECONFIG")

@pytest.fixture(scope="module")
def run():
    with STACK:
        run = start("apply", "forkserver", STACK)
        run(import_client)
        yield run

@pytest.fixture
def early():
    return variable("KUBECONFIG")

def test_workers_use_the_control_plane(run, early, control_plane):
    assert "depend-on-its-fixture" in early
    kubeconfig = str(control_plane.kubeconfig)
    assert run(seen) == (kubeconfig, kubeconfig, None)
    assert in_new_process(variable, "KUBECONFIG") == kubeconfig

def test_afterwards_they_have_their_own_again(run):
    assert run(seen) == ("developers-config", "developers-config", "127.0.0.1")
"""

WITHOUT_FIXTURES = """
import sys
from workers import *

def test_nothing_changes():
    assert in_new_process(variable) == variable() == {shell!r}
    assert not in_new_process(eval, "'kvstore' in __import__('sys').modules")
    assert "kvstore.testing.fixtures.children" not in sys.modules
"""


@pytest.fixture
def passes(pytester, monkeypatch, shared_etcd):
    """Run a suite from a shell that names `shared_etcd`, and check that nothing writes there."""

    def run(suite, count):
        pytester.makepyfile(workers=WORKERS, test_suite=suite)
        pytester.runpytest_subprocess("--tb=short", timeout=600).assert_outcomes(passed=count)
        assert shared_etcd.client().get("", prefix=True).count == 0

    return run


@pytest.mark.long
@pytest.mark.parametrize("first_test", ["def test_first():", "def test_first(etcd):"])
def test_a_new_process_uses_its_tests_cluster_whoever_started_the_fork_server(
    passes, monkeypatch, first_test
):
    monkeypatch.setenv("ETCDCTL_USER", "developer:secret")
    passes(NEW_PROCESSES.format(first_test=first_test), 5)


@pytest.mark.long
@pytest.mark.parametrize("method", ["fork", "spawn", "forkserver"])
def test_a_worker_that_was_left_running_follows_each_test(passes, method):
    passes(OLD_PROCESSES.format(method=method), 4)


@pytest.mark.medium
def test_a_task_that_outlasts_its_test_does_not_get_the_shells_cluster(passes):
    passes(LATE_TASKS, 2)


@pytest.mark.medium
def test_multiprocessing_works_as_before_in_a_test_with_a_fixture(passes):
    passes(UNHARMED, 7)


@pytest.mark.medium
def test_a_suite_without_fixtures_is_left_alone(passes, shared_etcd):
    passes(WITHOUT_FIXTURES.format(shell=shared_etcd.endpoints[0]), 1)


@pytest.mark.long
@pytest.mark.skipif(bool(missing()), reason=missing() or "")
def test_workers_follow_kubeconfig_too(passes, monkeypatch, tmp_path):
    shell = {"KUBECONFIG": "developers-config", "KUBERNETES_SERVICE_HOST": "127.0.0.1"}
    for name, value in (without_controllers(tmp_path / "assets") | shell).items():
        monkeypatch.setenv(name, value)
    passes(KUBERNETES, 2)


@pytest.mark.medium
@pytest.mark.skipif(bool(missing()), reason=missing() or "")
def test_kubectl_takes_no_default_before_the_control_plane_has_started():
    variables = os.environ | {"KUBECONFIG": KUBECONFIG_TOO_EARLY}
    words = [require(KUBECTL), "config", "view"]
    done = subprocess.run(words, env=variables, capture_output=True, text=True)
    assert done.returncode and "depend-on-its-fixture" in done.stderr
