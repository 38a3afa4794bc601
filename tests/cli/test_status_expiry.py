"""``kvstore status`` reports certificates before they expire, and its advice renews them."""

import json
import shlex
import shutil
from datetime import UTC, datetime, timedelta

import pytest

from kvstore.cli import certs
from kvstore.cli.status_expiry import expiry_reports, unchecked
from kvstore.client import Tls
from kvstore.cluster.credentials.certs import Folder, make_certificates
from kvstore.dashboard.monitor.member import take_metrics
from kvstore.dashboard.monitor.metrics import Metrics
from kvstore.dashboard.monitor.state import ClusterState, MemberState
from kvstore.tls.certificates import CLIENT_USAGE, PEER_USAGE, YEAR, Authority, Pair
from tests.dashboard.monitor.status import status_here
from tests.harness.cluster import Cluster
from tests.harness.secure import HERE, SecureCluster

DAY = timedelta(days=1)
NOW = datetime.now(UTC)


def cluster_with(flag, left):
    member = MemberState(name="m1", endpoint="https://m1:1", answers=True)
    name = "kvstore_tls_certificate_expires_in_seconds"
    take_metrics(member, Metrics(f'{name}{{certificate="{flag}"}} {left.total_seconds()}'))
    return ClusterState([member])


def aged(path, age, user="root"):
    folder = Folder(path)
    make_certificates(folder, HERE, [user], NOW - age)
    return folder


def follow(command):
    program, name, *arguments = shlex.split(command)
    assert (program, name) == ("kvstore", "certs")
    assert certs.main(arguments) == 0


@pytest.mark.parametrize(
    ("flag", "left", "expected"),
    [
        ("peer-cert-file", 30 * DAY, ([], [])),
        ("peer-cert-file", 30 * DAY - timedelta(seconds=1), ([], ["expiring"])),
        ("peer-cert-file", -DAY, (["expired"], [])),
        ("trusted-ca-file", -DAY, ([], ["expiring"])),
        ("peer-auto-tls", -DAY, ([], ["expiring"])),
        ("cert-file", 9000 * YEAR, ([], [])),
    ],
)
def test_only_an_expired_certificate_that_is_verified_is_a_problem(flag, left, expected):
    problems, warnings = expiry_reports(cluster_with(flag, left), Tls(), NOW)
    assert ([each.kind for each in problems], [each.kind for each in warnings]) == expected
    for report in problems + warnings:
        assert f"--{flag} of m1 " in report.text and f"{NOW + left:%Y-%m-%d}" in report.text


@pytest.mark.parametrize("age", [YEAR - 2 * DAY, YEAR + DAY])
def test_the_advice_renews_the_certificate_of_the_command_itself(tmp_path, age):
    tls = aged(tmp_path / "my certs", age, "o'brien").of_user("o'brien")
    problems, warnings = expiry_reports(ClusterState([]), tls, NOW)
    [report] = problems + warnings
    assert "--cert of this command" in report.text
    follow(report.command)
    assert expiry_reports(ClusterState([]), tls, NOW) == ([], [])
    assert not (tmp_path / "my certs/client-root.crt").exists()


def test_the_advice_leads_through_the_replacement_of_a_ca(tmp_path):
    folder = aged(tmp_path, 10 * YEAR - 2 * DAY)
    make_certificates(folder, HERE, ["root"], NOW, force=True)
    tls = folder.of_user("root")
    for step in ("add", "switch", "drop"):
        [], [warning] = expiry_reports(ClusterState([]), tls, NOW)
        assert f"--rotate-ca={step}" in warning.command
        follow(warning.command)
    assert expiry_reports(ClusterState([]), tls, NOW) == ([], [])


@pytest.mark.parametrize("flag", ["cert-file", "trusted-ca-file"])
@pytest.mark.parametrize("flaw", ["no key", "another program's"])
def test_no_command_makes_a_second_ca_or_replaces_foreign_certificates(tmp_path, flag, flaw):
    folder = aged(tmp_path, DAY)
    if flaw == "no key":
        (tmp_path / "ca.key").unlink()
    else:
        authority = Authority(Pair(*(path.read_bytes() for path in folder.files("ca"))))
        authority.issue("node1", HERE, PEER_USAGE, NOW, 1).write(*folder.files("peer"))
    [], [warning] = expiry_reports(cluster_with(flag, DAY), folder.of_user("root"), NOW)
    assert warning.command == "kvstore status"


def test_a_certificate_outside_the_directory_gets_no_command_that_would_miss_it(tmp_path):
    folder = aged(tmp_path / "certs", DAY)
    files = tmp_path / "client-root.crt", tmp_path / "client-root.key"
    Authority.create("ca", NOW).issue("root", (), CLIENT_USAGE, NOW - YEAR + DAY, 1).write(*files)
    tls = Tls(folder.of_user("root").cacert, *map(str, files))
    [], [warning] = expiry_reports(ClusterState([]), tls, NOW)
    assert warning.command == "kvstore status"


def test_a_member_with_tls_that_reports_no_expiry_is_named():
    state = cluster_with("cert-file", YEAR)
    state.members += [
        MemberState(name="plain", answers=True, endpoint="http://a:1"),
        MemberState(name="down", endpoint="https://b:1"),
    ]
    assert unchecked(state) == ""
    state.members.append(MemberState(name="etcd", answers=True, peer_urls=["https://c:2"]))
    assert unchecked(state) == "No metrics say when the certificates of etcd expire."


@pytest.mark.medium
def test_a_warning_leaves_the_cluster_healthy_and_lasts_until_the_member_has_loaded_the_renewal(
    tmp_path,
):
    folder = aged(tmp_path / "certs", YEAR - 2 * DAY)
    hosts = Folder(shutil.copytree(folder.path, tmp_path / "host"))

    def warnings():
        done = status_here(endpoint, *folder.client_flags("root"), "-w", "json")
        state = json.loads(done.stdout)
        assert (done.returncode, state["healthy"], state["problems"]) == (0, True, [])
        return state["warnings"]

    def copy(pattern):
        for path in folder.path.glob(pattern):
            shutil.copy(path, hosts.path)

    with SecureCluster(1, tmp_path / "cluster", hosts) as cluster:
        cluster.start()
        endpoint = f"https://{cluster.members[0].endpoint}"
        follow(warnings()[0]["command"])
        copy("*.crt")
        [warning] = warnings()
        assert "--cert-file" in warning["text"] and "--peer-cert-file" in warning["text"]
        assert "of this command" not in warning["text"]
        copy("*.key")
        assert warnings() == []


@pytest.mark.medium
def test_the_advice_for_auto_tls_renews_its_certificate(tmp_path):
    with Cluster(1, tmp_path, flags=["--peer-auto-tls"]) as cluster:
        cluster.start()
        endpoint = cluster.members[0].endpoint
        [cert] = tmp_path.rglob("fixtures/peer/cert.pem")
        old = Authority.create("ca", NOW).issue("", HERE, PEER_USAGE, NOW - YEAR + DAY, 1)
        old.write(cert, cert.with_name("key.pem"))
        assert "Delete fixtures/" in " ".join(status_here(endpoint).stdout.split())
        shutil.rmtree(cert.parents[1])
        cluster.kill_and_start(0)
        assert "Warning" not in status_here(endpoint).stdout
