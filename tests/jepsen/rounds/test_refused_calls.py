"""A server that refuses one RPC is never valid, and a correct one is not blamed for a lost call."""

import asyncio
import contextlib
from functools import partial
from random import Random

import pytest

from jepsen import history
from jepsen.checkers import calls
from jepsen.cli import check
from jepsen.history import CallCount, CallError
from jepsen.rounds import load as load_module
from jepsen.rounds.client import Failed
from jepsen.rounds.judging import judge
from jepsen.rounds.load import Load
from jepsen.rounds.recorder import Recorder
from jepsen.rounds.repeats import REPEATABLE, repeat
from jepsen.runner import HISTORY, Plan, run
from jepsen.workloads import ALL_WORKLOADS
from kvstore.api import errors
from kvstore.api.errors import Code, Status
from kvstore.cluster.credentials.rpc_errors import retry
from kvstore.cluster.members import membership
from kvstore.cluster.recording.records import Validity
from kvstore.pb import rpc_pb2
from kvstore.testing import Cluster
from tests.jepsen.refusing import UNAVAILABLE, UNEXPLAINED, Refusal
from tests.jepsen.rounds.senders import BY_FAULT, BY_WORKLOAD

DEADLINE_S = 180
LOGIN = ("app", "secret")
LIST_MEMBERS = rpc_pb2.MemberListRequest(linearizable=True)
QUICK_RPCS = ("KV/Txn", "Watch/Watch", "Lease/LeaseTimeToLive")
HOPELESS_STEPS = {
    "Cluster/MemberAdd": "is added",
    "Cluster/MemberPromote": "is promoted",
    "Cluster/MemberRemove": "is removed",
}
EITHER_ERROR = pytest.mark.parametrize(
    "status", [UNEXPLAINED, UNAVAILABLE], ids=lambda status: status.code.name
)


@contextlib.contextmanager
def refusing_cluster(directory, size=1, **options):
    refusal = Refusal(directory / "refusal")
    with Cluster(size, directory, program=refusal.program, **options) as cluster:
        cluster.start()
        yield cluster, refusal


@pytest.fixture(scope="module")
def plain(tmp_path_factory):
    with refusing_cluster(tmp_path_factory.mktemp("plain")) as started:
        yield started


@pytest.fixture(scope="module")
def with_users(tmp_path_factory):
    with refusing_cluster(tmp_path_factory.mktemp("users"), users=dict([LOGIN])) as started:
        yield started


@pytest.fixture
def seed(request):
    """Differs between tests, so that they choose other names on a shared cluster."""
    return request.node.name


@contextlib.asynccontextmanager
async def loaded(cluster, recorder, name, seed):
    workload = ALL_WORKLOADS[name](recorder, Random(seed))
    load = Load(cluster, [workload], LOGIN if cluster.root_password else None)
    try:
        async with asyncio.timeout(DEADLINE_S):
            await load.start(seed=1, clients=4, rate=100)
            yield load
    finally:
        await load.close()


async def first_error(recorder, rpc, status):
    def is_refusal(record):
        return (
            isinstance(record, CallError) and record.rpc == rpc and status.message in record.error
        )

    while not any(map(is_refusal, recorder.records)):
        await asyncio.sleep(0.02)


def verdict_on_refusal(started, rpc, status, seed):
    """Run the workload of an RPC until the member has refused it, and judge the calls."""

    async def work():
        async with loaded(cluster, recorder, BY_WORKLOAD[rpc], seed):
            await first_error(recorder, rpc, status)

    (cluster, refusal), recorder = started, Recorder()
    with refusal.of(rpc, status):
        asyncio.run(work())
    return of_calls(judge(recorder.records, []))


def retry_briefly(refused, step, timeout_s, what):
    """Lower the time limit of the step of a membership change that cannot succeed."""
    hopeless = HOPELESS_STEPS.get(refused)
    retry(step, 1.0 if hopeless and what.endswith(hopeless) else timeout_s, what)


def of_calls(verdicts):
    [verdict] = (each for each in verdicts if each.checker == calls.CHECKER)
    return verdict


def assert_blames(verdict, rpc, status):
    if status == UNAVAILABLE:
        assert verdict.validity is Validity.UNKNOWN, verdict
        assert f"{rpc} (" in verdict.note
    else:
        assert verdict.validity is Validity.INVALID, verdict
        assert {finding.kind for finding in verdict.findings} == {"unexplained error"}
        assert all(f"{rpc} got" in finding.text for finding in verdict.findings)


@EITHER_ERROR
@pytest.mark.parametrize(
    "rpc",
    [
        pytest.param(rpc, marks=pytest.mark.medium if rpc in QUICK_RPCS else pytest.mark.long)
        for rpc in BY_WORKLOAD
    ],
)
def test_a_server_that_refuses_an_rpc_of_a_workload_is_not_valid(rpc, status, seed, request):
    started = request.getfixturevalue("with_users" if BY_WORKLOAD[rpc] == "users" else "plain")
    assert_blames(verdict_on_refusal(started, rpc, status, seed), rpc, status)


@pytest.mark.long
@EITHER_ERROR
@pytest.mark.parametrize("rpc", BY_FAULT)
def test_a_server_that_refuses_an_rpc_of_a_fault_is_not_valid(rpc, status, tmp_path, monkeypatch):
    monkeypatch.setattr(load_module, "UNTESTED_S", 0.1)
    if status == UNAVAILABLE:
        monkeypatch.setattr(membership, "retry", partial(retry_briefly, rpc))
    refusal = Refusal(tmp_path / "refusal")
    plan = Plan(
        seed=1,
        workloads=("register",),
        faults=(BY_FAULT[rpc],),
        size=2 if rpc == "Maintenance/MoveLeader" else 1,
        fault_s=0.1,
        pause_s=0.1,
        program=refusal.program,
        flags=("--strict-reconfig-check=false",),
        directory=tmp_path,
        in_order=True,
    )
    with refusal.of(rpc, status):
        result = run(plan, lambda line: None)
    assert result.validity is not Validity.VALID
    verdict = of_calls(result.verdicts)
    assert of_calls(judge(list(history.read(tmp_path / HISTORY)), [])) == verdict
    if (rpc, status) == ("Cluster/MemberPromote", UNAVAILABLE):
        [of_faults] = (each for each in result.verdicts if each.checker == "faults")
        assert "is promoted" in of_faults.note
    else:
        assert_blames(verdict, rpc, status)
        assert check.main([str(tmp_path)]) == check.EXIT_CODES[verdict.validity]


@pytest.mark.medium
def test_kvstore_must_have_the_rpcs_that_its_announced_version_lacks(plain, seed):
    rpc, status = "KV/RangeStream", Status(Code.UNIMPLEMENTED, "unknown method RangeStream")
    assert_blames(verdict_on_refusal(plain, rpc, status, seed), rpc, status)


@pytest.mark.medium
@pytest.mark.parametrize("is_lowered", [True, False])
def test_an_error_about_a_limit_is_a_finding_unless_the_user_has_set_that_limit(
    is_lowered, plain, seed, monkeypatch
):
    async def work():
        async with loaded(cluster, recorder, "set", seed) as load:
            with refusal.of("KV/Txn", errors.TOO_MANY_OPS), pytest.raises(Failed):
                await load.connections[0].call("txn")

    (cluster, refusal), recorder = plain, Recorder()
    if is_lowered:
        monkeypatch.setenv("ETCD_MAX_TXN_OPS", "1")
    asyncio.run(work())
    expected = Validity.UNKNOWN if is_lowered else Validity.INVALID
    assert calls.check_calls(recorder.records).validity is expected


@pytest.mark.medium
def test_a_watch_that_the_server_cancels_unasked_is_a_finding(plain, seed):
    async def work():
        async with loaded(plain[0], recorder, "set", seed) as load:
            create = rpc_pb2.WatchCreateRequest(key=b"b", range_end=b"a")
            async with contextlib.aclosing(load.connections[0].watch(create)) as responses:
                assert (await anext(responses)).canceled

    recorder = Recorder()
    asyncio.run(work())
    [finding] = calls.check_calls(recorder.records).findings
    assert f"watch cancelled: {errors.WATCH_RANGE_EMPTY}" in finding.text


@pytest.mark.medium
def test_a_run_goes_on_until_a_call_that_failed_only_in_a_fault_has_succeeded(plain, seed):
    async def work():
        async with loaded(cluster, recorder, "metadata", seed) as load:
            with refusal.of("KV/Compact", UNAVAILABLE), pytest.raises(Failed):
                await load.connections[0].call("compact", revision=1)
            with refusal.of("Auth/UserList", UNAVAILABLE):
                await first_error(recorder, "Auth/UserList", UNAVAILABLE)
            return await load.finish()

    (cluster, refusal), recorder = plain, Recorder()
    assert asyncio.run(work()) == []
    assert calls.check_calls(recorder.records).validity is Validity.VALID


@pytest.mark.long
def test_each_call_of_a_fault_can_be_repeated_with_success(tmp_path):
    async def work():
        async with loaded(cluster, recorder, "lease", 1):
            for rpc in REPEATABLE:
                before = successes(rpc)
                while successes(rpc) == before:
                    await asyncio.to_thread(repeat, cluster, rpc)

    def successes(rpc):
        counts = (each for each in recorder.records if isinstance(each, CallCount))
        return sum(count.succeeded for count in counts if count.rpc == rpc)

    recorder, flags = Recorder(), ["--strict-reconfig-check=false"]
    with Cluster(3, tmp_path, users=dict([LOGIN]), flags=flags) as cluster:
        cluster.start()
        asyncio.run(work())
        assert len(cluster.admin.call(0, "Cluster/MemberList", LIST_MEMBERS).members) == 3
    assert calls.check_calls(recorder.records).findings == []
