"""The systemd unit is valid, and its command behaves as the unit expects. No service is started."""

import configparser
import shlex
import shutil
import socket
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from kvstore.cluster.processes.launch import START_S, free_ports

UNIT = Path(__file__).parents[2] / "docs/kvstore.service"

pytestmark = pytest.mark.long
needs_systemd = pytest.mark.skipif(
    not shutil.which("systemd-analyze"), reason="systemd-analyze is not installed"
)


def installed_here(unit: Path = UNIT) -> str:
    """Return the unit with the path of this environment's program."""
    return unit.read_text().replace("/opt/kvstore/bin", str(Path(sys.executable).parent))


def complaints(text: str, directory: Path, name: str = UNIT.name) -> str:
    """Return what systemd says about a unit. It only warns about a setting that it ignores."""
    path = directory / name
    path.write_text(text)
    command = ["systemd-analyze", "verify", str(path)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=START_S)
    lines = done.stderr.splitlines()
    if done.returncode:
        return f"exit code {done.returncode}: {done.stderr}"
    return "\n".join(line for line in lines if name in line)


@needs_systemd
def test_systemd_accepts_the_unit(tmp_path: Path) -> None:
    assert complaints(installed_here(), tmp_path) == ""


@needs_systemd
def test_systemd_accepts_the_backup_timer_and_its_service(tmp_path: Path) -> None:
    for name in ("kvstore-backup.service", "kvstore-backup.timer"):
        text = installed_here(UNIT.with_name(name))
        assert complaints(text, tmp_path, name) == ""
    assert "hourlyy" in complaints(text.replace("=hourly", "=hourlyy"), tmp_path, name)


@needs_systemd
@pytest.mark.parametrize(
    ("right", "wrong"), [("RestartSec", "RestartSecs"), ("/kvstore server", "/missing server")]
)
def test_a_mistake_in_the_unit_is_noticed(tmp_path: Path, right: str, wrong: str) -> None:
    assert wrong.split()[0] in complaints(installed_here().replace(right, wrong), tmp_path)


def test_the_units_command_reports_readiness_and_stops_without_failure(tmp_path: Path) -> None:
    unit = configparser.ConfigParser(interpolation=None)
    unit.read_string(installed_here().replace("/var/lib", str(tmp_path)))
    service = unit["Service"]
    client, peer = (f"http://127.0.0.1:{port}" for port in free_ports(2))
    with (
        tempfile.TemporaryDirectory() as short,  # a socket's path has about 100 bytes at most
        socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd,
    ):
        environment = dict(pair.split("=") for pair in service["Environment"].split()) | {
            "NOTIFY_SOCKET": f"{short}/notify",
            "ETCD_LISTEN_CLIENT_URLS": client,
            "ETCD_ADVERTISE_CLIENT_URLS": client,
            "ETCD_LISTEN_PEER_URLS": peer,
            "ETCD_INITIAL_ADVERTISE_PEER_URLS": peer,
        }
        systemd.bind(environment["NOTIFY_SOCKET"])
        systemd.settimeout(START_S)
        with subprocess.Popen(shlex.split(service["ExecStart"]), env=environment) as member:
            try:
                assert systemd.recv(100) == b"READY=1"
                member.terminate()
                assert member.wait(int(service["TimeoutStopSec"])) in (0, -15)  # both are clean
            finally:
                member.kill()
    assert (tmp_path / service["StateDirectory"] / "data/member").is_dir()
