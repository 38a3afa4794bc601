"""The whole path of an operator who replaces etcd: a wheel, config files, systemd's notification,
the real kube-apiserver, a leader's death and etcd's own restore tool. Opt-in like `test_apiserver`.
"""

import os
import shutil
import socket
import sys

import pytest
import yaml

from kvstore.cluster.processes.launch import START_S, wait_until
from tests.harness.etcd_programs import etcd_binary
from tests.harness.etcdctl import ok
from tests.harness.secure import SecureCluster, make
from tests.kube.control_plane import ControlPlane, missing
from tests.package import environments
from tests.package.environments import build_wheel, run

if WHY_NOT := missing():
    pytest.skip(WHY_NOT, allow_module_level=True)

ETCDUTL = etcd_binary("etcdutl")
PROXY_KEYS = ("failure-wait", "refresh-interval", "dial-timeout", "write-timeout", "read-timeout")
SAMPLE_KEYS = {
    **dict.fromkeys(("cors", "discovery", "discovery-proxy", "discovery-srv", "wal-dir")),
    **dict.fromkeys(("enable-pprof", "enable-v2"), True),
    **dict.fromkeys(("force-new-cluster", "strict-reconfig-check"), False),
    **dict.fromkeys(("max-snapshots", "max-wals", "self-signed-cert-validity"), 5),
    **{f"proxy-{name}": 1000 for name in PROXY_KEYS},
    "auto-compaction-mode": "periodic",
    "auto-compaction-retention": "1",
    "discovery-fallback": "proxy",
    "election-timeout": 1000,
    "heartbeat-interval": 100,
    "log-level": "debug",
    "log-outputs": ["stderr"],
    "logger": "zap",
    "proxy": "off",
    "quota-backend-bytes": 0,
    "snapshot-count": 10_000,
}
"""The keys of etcd's sample file that do not describe one member."""
TLS_KEYS = ("cert-file", "key-file", "trusted-ca-file", "client-cert-auth")


class ConfiguredCluster(SecureCluster):
    """Members that get all their settings from a config file."""

    def settings(self, number):
        flags = (flag[2:].partition("=") for flag in super().command(number)[len(self.program) :])
        settings = SAMPLE_KEYS | {name: value or True for name, _, value in flags}
        for side, prefix in (("client", ""), ("peer", "peer-")):
            section = {key: settings.pop(prefix + key) for key in TLS_KEYS}
            settings[f"{side}-transport-security"] = section | {"auto-tls": False}
        settings["peer-transport-security"]["allowed-cn"] = settings.pop("peer-cert-allowed-cn")
        return settings

    def command(self, number):
        path = self.directory / f"m{number}.yml"
        path.write_text(yaml.safe_dump(self.settings(number)))
        return [*self.program, "--config-file", str(path)]


@pytest.fixture
def installed(tmp_path):
    """The server's command, from a wheel in an environment of its own."""
    with environments.installed(sys.executable, build_wheel(tmp_path)) as environment:
        yield str(environment.prefix / "bin/kvstore"), "server"


def start_as_systemd_would(cluster):
    with (
        pytest.MonkeyPatch.context() as patch,
        socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as init,
    ):
        init.bind(f"\0kvstore-{os.getpid()}")
        init.settimeout(START_S)
        for member in cluster.members:
            patch.setitem(member.environment, "NOTIFY_SOCKET", f"@kvstore-{os.getpid()}")
        cluster.start(wait=False)
        assert [init.recv(100) for _ in cluster.members] == [b"READY=1"] * 3


def test_kubernetes_survives_a_leaders_death_and_a_restore(installed, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    certificates, backup = make(tmp_path / "certs"), tmp_path / "backup.db"
    with (
        ConfiguredCluster(3, tmp_path, certificates, program=installed) as cluster,
        ControlPlane(cluster, certificates.of_user("root")) as control,
    ):
        start_as_systemd_would(cluster)
        ok(cluster.etcdctl("put", "greeting", "hello"))
        control.start()
        control.kubectl("create", "configmap", "before")
        with control.kubectl_lines("get", "configmaps", "--watch", "-o", "name") as seen:
            wait_until(lambda: "configmap/before" in seen(), START_S, "the watch has begun")
            survivor = cluster.members[cluster.followers()[0]]
            cluster.kill(cluster.leader())
            control.kubectl("create", "configmap", "after")
            wait_until(lambda: "configmap/after" in seen(), START_S, "the watch goes on")
        ok(cluster.etcdctl("snapshot", "save", str(backup), endpoints=[survivor.endpoint]))
        control.kubectl("create", "configmap", "not-saved")
        control.kill_apiserver()
        cluster.kill()

        for number, member in enumerate(cluster.members):
            shutil.rmtree(member.data_dir)
            settings = cluster.settings(number)
            names = ("name", "data-dir", "initial-cluster", "initial-advertise-peer-urls")
            run(ETCDUTL, "snapshot", "restore", backup, *(f"--{n}={settings[n]}" for n in names))
        start_as_systemd_would(cluster)
        assert ok(cluster.etcdctl("get", "greeting")) == "greeting\nhello\n"
        control.start()
        control.kubectl("create", "configmap", "restored")
        found = control.kubectl("get", "configmaps", "-o", "name").split()
        assert found == ["configmap/after", "configmap/before", "configmap/restored"]
        cluster.wait_equal_hashes()
