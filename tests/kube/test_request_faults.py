"""Faults between the real kube-apiserver and its clients, over HTTP/1.1 and HTTP/2."""

import os
import signal
import socket
import ssl
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from random import Random

import h2.connection
import pytest

from kvstore.cluster.kubernetes.api import HOST, MERGE, Api, ApiError
from kvstore.cluster.kubernetes.programs import KUBECTL, require
from kvstore.cluster.kubernetes.proxy import bodies
from kvstore.cluster.proxies.rpcs.activity import Activity
from kvstore.nemesis.faults import controllers
from kvstore.nemesis.scene import Scene
from kvstore.nemesis.settling import Settling
from kvstore.testing import Cluster, ControlPlane, FaultMissed, FaultUnavailable, wait_until
from tests.kube.control_plane import missing

if WHY_NOT := missing():
    pytest.skip(WHY_NOT, allow_module_level=True)

WAIT_S = 60


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    with Cluster(1, tmp_path_factory.mktemp("plane")) as cluster:
        cluster.start()
        with ControlPlane(cluster, controllers=False, request_faults=True) as plane:
            plane.start()
            yield plane


@pytest.fixture
def plane(shared):
    yield shared
    shared.etcd.heal()
    for copy in shared.copies.values():
        copy.kill()


@pytest.fixture
def maps(plane):
    """The path of the ConfigMaps in a new namespace."""
    made = plane.api.request("POST", "/api/v1/namespaces", {"metadata": {"generateName": "t-"}})
    return f"/api/v1/namespaces/{made['metadata']['name']}/configmaps"


def client(plane, name="program"):
    return Api(plane.proxy.port(name), plane.credentials.authority, plane.credentials.token)


def create(api, maps, name):
    return api.request("POST", maps, {"metadata": {"name": name}})["metadata"]["resourceVersion"]


def names(plane, maps):
    return [item["metadata"]["name"] for item in plane.api.request("GET", maps)["items"]]


def recorded(plane, name="program"):
    return plane.proxy.last_requests().get(name, [])


def kubectl(plane, *words, **options):
    """Run kubectl through the proxy. It uses HTTP/2."""
    command, variables = [require(KUBECTL), *words], os.environ | plane.environment
    return subprocess.run(command, env=variables, capture_output=True, text=True, **options)


def status_of(request, *arguments):
    with pytest.raises(ApiError) as raised:
        request(*arguments)
    return raised.value.status


@pytest.mark.parametrize(("error", "status"), [(500, 500), ("504", 504), ("reset", 0)])
def test_a_write_whose_answer_is_lost_was_applied(plane, maps, error, status):
    api = client(plane)
    with plane.lose_answer(verb="create", resource="cm", error=error, count=1) as fault:
        api.request("GET", maps)
        api.request("POST", f"{maps}?dryRun=All", {"metadata": {"name": "a"}})
        assert status_of(create, api, maps, "a") == status
        assert status_of(create, api, maps, "a") == 409
    assert (fault.proof, names(plane, maps)) == ("1 request", ["a"])


@pytest.mark.parametrize("error", [429, 500, 504])
def test_a_request_that_fails_was_not_applied_and_other_copies_are_spared(plane, maps, error):
    hit, spared = client(plane, "hit"), client(plane)
    with plane.fail(error, copy="hit"):
        assert status_of(create, hit, maps, "a") == error
        assert hit.can_get("/version")
        create(spared, maps, "b")
    assert names(plane, maps) == ["b"]


def test_only_a_write_with_a_resource_version_gets_a_conflict(plane, maps):
    api, plain = client(plane), {"name": "a"}
    with plane.fail(409):
        guarded = plain | {"resourceVersion": create(api, maps, "a")}
        assert status_of(api.request, "PUT", f"{maps}/a", {"metadata": guarded}) == 409
        assert api.request("PUT", f"{maps}/a", {"metadata": plain, "data": {"b": "c"}})["data"]


def test_kubectl_reads_our_errors_and_waits_after_429(plane, maps):
    words = ("create", "configmap", "-n", maps.split("/")[4])
    with plane.fail(429, verb="create", count=1):
        assert kubectl(plane, *words, "a").returncode == 0
    with plane.lose_answer(count=1):
        assert "request did not complete" in kubectl(plane, *words, "b").stderr
    assert names(plane, maps) == ["a", "b"]
    calls = [(c.key.decode(), c.code, c.fault) for c in recorded(plane) if c.method == "create"]
    assert calls[-3:] == [
        (f"{maps}/a", "429 Too Many Requests", "fail"),
        (f"{maps}/a", "OK", ""),
        (f"{maps}/b", "504 Gateway Timeout", "lose-answer"),
    ]


def test_large_bodies_tokens_and_impersonation_pass(plane, maps, tmp_path):
    space = ("-n", maps.split("/")[4])
    (large := tmp_path / "large").write_text("x" * 900_000)
    assert not kubectl(plane, "create", "cm", "large", f"--from-file={large}", *space).returncode
    assert large.read_text() in kubectl(plane, "get", "cm", "large", "-ojson", *space).stdout
    huge = {"metadata": {"name": "huge"}, "data": {"a": "x" * 9_000_000}}
    assert status_of(client(plane).request, "POST", maps, huge) in (413, 0)
    plane.kubectl("create", "serviceaccount", "robot", *space)
    token = kubectl(plane, "create", "token", "robot", *space).stdout.strip()
    assert ":robot" in kubectl(plane, "auth", "whoami", f"--token={token}").stdout
    assert 'User "eve" cannot list' in kubectl(plane, "get", "pods", "--as=eve").stderr
    assert token not in repr(recorded(plane)) + plane.report()


def test_a_hanging_copy_gets_its_answer_and_its_write_only_after_healing(plane, maps):
    api = client(plane, "hit")
    with ThreadPoolExecutor() as threads:
        with plane.cut_copy("hit") as fault:
            writing = threads.submit(create, api, maps, "late")
            fault.wait(WAIT_S)
            create(client(plane), maps, "early")
            assert (names(plane, maps), writing.done()) == (["early"], False)
        assert writing.result()


def test_a_later_stream_does_not_let_a_held_delete_through(plane, maps):
    create(plane.api, maps, "kept")
    context = ssl.create_default_context(cafile=plane.credentials.authority)
    context.set_alpn_protocols(["h2"])
    link = socket.create_connection((HOST, plane.proxy.port("program")), WAIT_S)
    http = h2.connection.H2Connection()
    http.initiate_connection()
    with context.wrap_socket(link, server_hostname=HOST) as tls:
        with plane.fail("hang", verb="delete"):
            for number, method in ((1, "DELETE"), (3, "GET"), (5, "GET")):
                fields = {":method": method, ":scheme": "https", ":authority": HOST}
                fields |= {":path": f"{maps}/kept"}
                fields |= {"authorization": f"Bearer {plane.credentials.token}"}
                http.send_headers(number, list(fields.items()), end_stream=True)
                tls.sendall(http.data_to_send())
                while method == "GET" and not http.streams[number].closed:
                    http.receive_data(tls.recv(65536))
            assert names(plane, maps) == ["kept"]
        while not http.streams[1].closed:
            http.receive_data(tls.recv(65536))
    assert names(plane, maps) == ["kept"]


def test_a_refused_copy_cannot_connect_and_loses_its_watch(plane, maps):
    api = client(plane, "hit")
    create(api, maps, "a")
    next(events := api.watch(f"{maps}?watch=1"))
    with plane.refuse_copy("hit"):
        with pytest.raises(ApiError, match="refused"):
            create(api, maps, "b")
        with suppress(ApiError):
            assert list(events) == []
        last = recorded(plane, "hit")[-1]
        assert (last.method, last.failed, last.fault) == ("watch", True, "refuse-copy")
        assert client(plane).can_get(maps)
    assert api.can_get(maps)


@contextmanager
def watching(plane, maps):
    """Yield a watch that has had an event, with that event's revision."""
    version = create(plane.api, maps, "first")
    with closing(client(plane).watch(f"{maps}?watch=1")) as events:
        next(events)
        yield events, version


def fall_behind(plane, maps):
    fault = plane.silence_watch(resource="configmaps")
    create(plane.api, maps, "missed")
    wait_until(lambda: any(w.withheld for w in list(plane.proxy._shared.watches)), WAIT_S, "held")
    return fault


def test_a_silent_watch_gets_its_events_at_healing(plane, maps):
    with watching(plane, maps) as (events, _), ThreadPoolExecutor() as threads:
        with fall_behind(plane, maps):
            event = threads.submit(next, events)
            assert client(plane).can_get(maps) and not event.done()
        assert event.result()["object"]["metadata"]["name"] == "missed"


def test_a_cut_watch_resumes_where_it_was(plane, maps):
    with watching(plane, maps) as (events, version), fall_behind(plane, maps):
        plane.cut_watch()
        assert list(events) == []
    with closing(client(plane).watch(f"{maps}?watch=1&resourceVersion={version}")) as events:
        assert next(events)["object"]["metadata"]["name"] == "missed"


def test_a_compacted_watch_gets_410_until_its_client_lists(plane, maps):
    api = client(plane)
    with watching(plane, maps) as (events, version), fall_behind(plane, maps):
        plane.compact_watch()
        assert list(events) == []
    for _ in range(2):
        [event] = api.watch(f"{maps}?watch=1&resourceVersion={version}")
        assert (event["type"], event["object"]["code"]) == ("ERROR", 410)
    listed = api.request("GET", f"{maps}?resourceVersion=0")["metadata"]["resourceVersion"]
    create(api, maps, "next")
    with closing(api.watch(f"{maps}?watch=1&resourceVersion={listed}")) as events:
        assert next(events)["object"]["metadata"]["name"] == "next"


def test_a_streamed_list_ends_the_410_of_a_compacted_watch(plane, maps):
    api = client(plane, "streams")
    url = f"{maps}?watch=1&allowWatchBookmarks=1"

    def version_of_list(fault):
        events = api.watch(f"{url}&sendInitialEvents=true&resourceVersionMatch=NotOlderThan")
        end = next(event for event in events if event["type"] == "BOOKMARK")
        fault(copy="streams")
        list(events)
        return end["object"]["metadata"]["resourceVersion"]

    version_of_list(plane.compact_watch)
    version = version_of_list(plane.cut_watch)
    create(plane.api, maps, "next")
    with closing(api.watch(f"{maps}?watch=1&resourceVersion={version}")) as events:
        assert next(events)["type"] == "ADDED"


def test_a_watch_from_the_future_does_not_get_fresh_revisions_refused(plane, maps):
    api = client(plane)
    future = api._response("GET", f"{maps}?watch=1&resourceVersion={10**15}", None, {})
    with future, watching(plane, maps):
        plane.compact_watch()
    version = create(api, maps, "fresh")
    create(api, maps, "next")
    with closing(api.watch(f"{maps}?watch=1&resourceVersion={version}")) as events:
        assert next(events)["type"] == "ADDED"


def script_of(kind, plane):
    return kind.script(Scene(plane.etcd, Random(1), Random(1), plane=plane, usual_s=WAIT_S))


def test_the_fail_of_chaos_mixes_its_errors_but_gives_no_watch_504(plane, maps):
    api = client(plane)

    def statuses(url):
        found = set()
        for _ in range(40):
            try:
                with api._response("GET", url, None, {}) as answer:
                    found.add(answer.status)
            except ApiError as error:
                found.add(error.status)
        return found

    with next(script_of(controllers.fail, plane)) as fault:
        assert str(fault) == "fail with 429, 500 or 504 for 50% of requests"
        assert statuses(maps) == {200, 429, 500, 504}
        assert statuses(f"{maps}?watch=1") == {200, 429, 500}


def test_the_silence_of_chaos_lets_each_resource_lag_in_turn_in_all_copies(plane, maps):
    wait_until(lambda: not plane.proxy.watches(), WAIT_S, "earlier watches have ended")
    paths = {"configmaps": maps, "secrets": maps.replace("configmaps", "secrets")}
    create(client(plane), maps, "written")
    create(plane.api, paths["secrets"], "only-read")
    streams = {
        resource: [client(plane, copy).watch(f"{path}?watch=1") for copy in ("program", "hit")]
        for resource, path in paths.items()
    }

    def next_names(resource):
        return {next(each)["object"]["metadata"]["name"] for each in streams[resource]}

    assert [next_names(resource) for resource in paths] == [{"written"}, {"only-read"}]
    script = script_of(controllers.silence_watch, plane)
    with next(script) as fault:
        for lagging, other in (("configmaps", "secrets"), ("secrets", "configmaps")):
            is_behind = next(script).until
            create(plane.api, paths[lagging], "late")
            wait_until(is_behind, WAIT_S, "an event is held back")
            if lagging == "secrets":
                assert next_names(other) == {"late"}
            create(plane.api, paths[other], "prompt")
            assert next_names(other) == {"prompt"}
            next(script)
        assert list(script) == []
    assert next_names("secrets") == {"late"}
    assert (fault.detail, fault.proof) == ("on configmaps, then secrets", "4 watches")


def test_fail_write_fails_one_write_at_a_time(plane, maps):
    api, secrets = client(plane), maps.replace("configmaps", "secrets")
    writes = [(maps, "a-"), (maps, "b-"), (secrets, "a-")]
    writes = [("POST", path, {"metadata": {"generateName": name}}) for path, name in writes]
    create(api, maps, "written")
    scene = Scene(plane.etcd, Random(0), Random(0), plane=plane, usual_s=1000)
    script = controllers.fail_write.script(scene)
    with next(script) as fault:
        [rule], is_over = plane.proxy._shared.write_rules, next(script).until
        for failing in writes:
            assert status_of(api.request, *failing) == 500
            assert not is_over()
            api.request("PATCH", f"{maps}/written", {}, MERGE)
            for other in (each for each in writes if each is not failing):
                api.request(*other)
            rule.failing_until -= 10_000
        assert (is_over(), list(script)) == (True, [])
    assert (fault.hits, fault.detail) == (3, "on create configmaps, then create secrets")
    api.request("PATCH", f"{maps}/written", {}, MERGE)


def test_a_program_has_settled_once_its_new_leader_has_the_watches_of_the_old(plane, maps):
    wait_until(lambda: not plane.proxy.watches(), WAIT_S, "earlier watches have ended")
    plane.proxy.follow(plane.proxy._shared.recorder, activity := Activity())
    settling, new = Settling(plane.proxy, activity), client(plane, "hit")
    leases = maps.replace("api/v1", "apis/coordination.k8s.io/v1").replace("configmaps", "leases")
    with watching(plane, maps):
        settling.note_watches()
        plane.cut_watch()
    assert settling.awaited(["program"], 0) == "the program to watch again"
    spec = {"holderIdentity": "old", "leaseDurationSeconds": 15}
    client(plane).request("POST", leases, {"metadata": {"name": "leader"}, "spec": spec})
    arguments = (["program", "hit"], time.monotonic())
    assert settling.awaited(*arguments) == "a copy to hold the Lease"
    new.request("PATCH", f"{leases}/leader", {"spec": {"holderIdentity": "new"}}, MERGE)
    assert settling.awaited(*arguments) == "the program to watch again"
    with new._response("GET", f"{maps}?watch=1", None, {}):
        wait_until(lambda: not settling.awaited(*arguments), WAIT_S, "it has settled")
        settling.note_thaw()
        assert settling.awaited(*arguments) == "the former leader to give up"


PROTOBUF_DRY_RUN = "k8s\0\n\x13\n\x02v1\x12\rDeleteOptions\x12\x05*\x03All"


def test_the_body_of_a_delete_decides_whether_it_is_a_dry_run(plane, maps):
    api, path = client(plane), f"{maps}/a"
    create(api, maps, "a")
    with plane.lose_answer() as fault:
        api.request("DELETE", path, {"dryRun": ["All"]})
        api.request("DELETE", path, PROTOBUF_DRY_RUN, "application/vnd.kubernetes.protobuf")
        assert (fault.hits, names(plane, maps)) == (0, ["a"])
        assert status_of(api.request, "DELETE", f"{path}?dryRun=All", {"dryRun": []}) == 504
    assert names(plane, maps) == []


def test_a_resource_with_a_group_spares_its_namesake_in_another_group(plane):
    api = client(plane)
    with plane.fail(500, resource="events.v1.events.k8s.io"):
        assert status_of(api.request, "GET", "/apis/events.k8s.io/v1/events") == 500
        assert api.can_get("/api/v1/events")


def test_protobuf_lists_and_watches_are_recorded_with_their_revisions(plane, maps):
    first, second = (int(create(plane.api, maps, name)) for name in "ab")
    headers = {"Accept": "application/vnd.kubernetes.protobuf", "Accept-Encoding": "gzip"}
    for query in ("limit=1", f"watch=1&timeoutSeconds=1&resourceVersion={first}"):
        with client(plane, "go")._response("GET", f"{maps}?{query}", None, dict(headers)) as answer:
            assert b"k8s\0" in answer.read()
    listing, watch = recorded(plane, "go")
    assert listing.read_at >= second and listing.request.partial
    assert (watch.code, watch.watches[0].first, watch.watches[0].last) == ("OK", first + 1, second)
    with plane.api._response("GET", f"{maps}/b", None, headers) as answer:
        assert bodies.facts(answer.read())[:2] == (second, "b")


WRITER = """
import json, os, sys, time
from pathlib import Path
from kvstore.cluster.kubernetes.api import Api
config = json.loads(Path(os.environ["KUBECONFIG"]).read_text())
port = int(config["clusters"][0]["cluster"]["server"].rpartition(":")[2])
api, maps = Api(port, sys.argv[1], config["users"][0]["user"]["token"]), sys.argv[2]
leases = maps.replace("api/v1", "apis/coordination.k8s.io/v1").replace("configmaps", "leases")
spec = {"holderIdentity": "me", "leaseDurationSeconds": 15}
api.request("POST", leases, {"metadata": {"generateName": "lease-"}, "spec": spec})
for _ in range(1000):
    name = api.request("POST", maps, {"metadata": {"generateName": "work-"}})["metadata"]["name"]
    api.request("DELETE", f"{maps}/{name}")
    time.sleep(0.1)
"""


def writer(plane, maps):
    return plane.start_copy(sys.executable, "-c", WRITER, plane.credentials.authority, maps)


def is_frozen(copy):
    return Path(f"/proc/{copy.process.pid}/stat").read_text().rpartition(") ")[2][0] == "T"


def test_a_copy_is_killed_at_the_chosen_write_and_starts_again(plane, maps):
    copy = writer(plane, maps)
    with plane.kill_copy(copy, verb="delete", resource="configmaps") as fault:
        fault.wait(WAIT_S)
        assert copy.process.wait(WAIT_S) == -signal.SIGKILL
        [orphan] = names(plane, maps)
    wait_until(lambda: sum(c.ttl == 15 for c in recorded(plane, copy.name)) == 2, WAIT_S, "it runs")
    assert orphan in names(plane, maps)


def test_the_holder_of_a_lease_is_frozen_with_its_write_on_the_way(plane, maps):
    copy = writer(plane, maps)
    with plane.pause_holder() as fault:
        fault.wait(WAIT_S)
        wait_until(lambda: is_frozen(copy), WAIT_S, "it is frozen")
        held = recorded(plane, copy.name)[-1]
        assert (fault.targets, held.code, held.fault) == ([copy.name], "OPEN", "pause-holder")
        assert len(names(plane, maps)) == (held.method == "delete")
    wait_until(lambda: recorded(plane, copy.name)[-1].start > held.start, WAIT_S, "it goes on")
    with plane.pause_copy(copy):
        wait_until(lambda: is_frozen(copy), WAIT_S, "it is frozen")


def test_a_closed_control_plane_starts_again_on_the_same_port(plane, maps):
    api = client(plane)
    create(api, maps, "kept")
    plane.close()
    assert not api.can_get(maps) and f"create {maps}/kept" in plane.report()
    plane.start()
    assert api.can_get(f"{maps}/kept")


def test_a_rollback_loses_later_writes_and_leaves_a_working_control_plane(plane, maps):
    api = client(plane)
    create(api, maps, "kept")
    snapshot = plane.etcd.snapshot()
    lost = create(api, maps, "lost")
    plane.rollback(snapshot)
    assert int(create(api, maps, "new")) > int(lost) + 1_000_000
    assert names(plane, maps) == ["kept", "new"]
    assert next(api.watch(f"{maps}?watch=1&resourceVersion={lost}"))["object"]["code"] == 410


@pytest.mark.parametrize(
    ("inject", "error", "said"),
    [
        (lambda plane: plane.fail(404), ValueError, "one of 409, 429, 500, 504"),
        (lambda plane: plane.lose_answer(error=429), ValueError, "one of 500, 504"),
        (lambda plane: plane.lose_answer(verb="POST"), ValueError, "hits create, .* not 'post'"),
        (lambda plane: plane.fail(504, verb="watch"), ValueError, "not 'watch'"),
        (lambda plane: plane.cut_copy("progam"), ValueError, "is not one of program"),
        (lambda plane: plane.pause_copy("program"), ValueError, "start_copy"),
        (lambda plane: plane.start_copy(["ls"]), ValueError, "the words of a command"),
        (lambda plane: plane.cut_watch(resource="pods"), FaultMissed, "open watch on pods"),
    ],
)
def test_a_fault_that_cannot_work_says_why(plane, inject, error, said):
    with pytest.raises(error, match=said):
        inject(plane)


def test_the_direct_kubeconfig_and_a_plane_without_a_proxy_have_no_faults(plane, tmp_path):
    with pytest.raises(FaultMissed, match="hit no request"), plane.fail(500):
        plane.kubectl("get", "namespaces")
    with Cluster(1, tmp_path) as cluster, pytest.raises(FaultUnavailable, match="request_faults"):
        ControlPlane(cluster).fail(500)
