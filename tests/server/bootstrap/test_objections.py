"""The wiped founder of a grown cluster hears the other members before it serves."""

import asyncio
import shutil
import socket
import sys

import pytest

from kvstore.cluster.processes import launch
from kvstore.server.main.process import OBJECTION_S
from kvstore.server.main.readiness import NO_PEERS_VARIABLE
from kvstore.server.peer.transport import PeerTransport
from kvstore.testing import Cluster
from tests.harness.hosts import READY, WAIT_S

MUTUAL_TLS = {"tls": "mutual", "peer_tls": True}
PAUSES_UNTIL_DIALED = """
import asyncio, sys
from kvstore.__main__ import main
from kvstore.server.main.process import Server

async def wait(self, since, original=Server._wait_for_objections):
    while len(self.parts.transport.guard.incoming) < 2:  # one may be the probe of the link's proxy
        await asyncio.sleep(0.001)
    await original(self, since)

Server._wait_for_objections = wait
sys.exit(main())
"""
"""A server that is certainly dialed within its pause. A busy proxy may pass a dial on too late."""


@pytest.mark.medium
@pytest.mark.parametrize("options", [{}, MUTUAL_TLS], ids=["plain", "tls"])
def test_a_peer_that_has_dialed_is_heard_however_late_its_handshake_ends(tmp_path, options):
    with Cluster(1, tmp_path, flags=["--strict-reconfig-check=false"], **options) as cluster:
        cluster.start()
        founder, flags = cluster.members[0], cluster.command(0)[len(launch.PROGRAM) :]
        command = [sys.executable, "-c", PAUSES_UNTIL_DIALED, "server", *flags]
        cluster.add_member(), cluster.add_member()
        founder.kill()
        cluster.leader()
        shutil.rmtree(founder.data_dir)
        founder.log_path.unlink()
        cluster.slow(0, OBJECTION_S)  # a handshake takes several such delays

        cluster.links.set_pid(0, founder.start(command))

        assert founder.wait_exit(WAIT_S) == 1
        log = founder.log_path.read_text()
        assert "has already been bootstrapped" in log
        assert READY not in log


@pytest.mark.parametrize("is_silent", [False, True])
def test_a_starved_member_waits_for_a_connection_in_the_kernels_queue_but_not_for_ever(is_silent):
    async def main():
        [port], transport = launch.free_ports(1), PeerTransport(1, 1)
        await transport.listen([f"http://127.0.0.1:{port}"])
        with socket.create_connection(("127.0.0.1", port)) as caller:  # the loop does not run
            if not is_silent:
                caller.sendall(b"\0 is no handshake")
            await transport.guard.wait_for_handshakes(0.05 if is_silent else WAIT_S)
            assert len(transport.guard.incoming) == is_silent
            if not is_silent:
                assert b"not the protocol" in caller.recv(1000, socket.MSG_DONTWAIT)
        await transport.close()

    asyncio.run(main())


@pytest.mark.medium
def test_only_the_first_start_on_a_port_that_was_just_drawn_skips_the_wait(tmp_path, monkeypatch):
    skipped, start = [], launch.ProcessGroup

    def record(command, log_path, env, pass_fds):
        skipped.append(NO_PEERS_VARIABLE in env)
        return start(command, log_path, env, pass_fds)

    monkeypatch.setattr(launch, "ProcessGroup", record)
    monkeypatch.setenv(NO_PEERS_VARIABLE, "1")
    with Cluster(1, tmp_path / "drawn") as cluster:
        cluster.start()
        cluster.kill(0)
        shutil.rmtree(cluster.members[0].data_dir)
        cluster.start()
    fixed = {"flags": [f"--listen-peer-urls=http://127.0.0.1:{launch.free_ports(1)[0]}"]}
    for name, options in (("fixed", fixed), ("wrapped", {"program": ("env", *launch.PROGRAM)})):
        with Cluster(1, tmp_path / name, **options) as cluster:
            cluster.start(wait=False)
    assert skipped == [True, False, False, False]
