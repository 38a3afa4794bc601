"""A member's own flags, keys and files may fail its requests, but never its applying (RFT-11)."""

import shutil
from contextlib import suppress
from random import Random

import grpc
import pytest
from cryptography.hazmat.primitives import serialization as formats
from cryptography.hazmat.primitives.asymmetric import rsa

from kvstore.api.rpcs import find_rpc
from kvstore.server.config.config import ConfigError
from kvstore.server.flags.settings import build_config
from kvstore.server.flags.sources import UsageError, parse_command_line, read_settings
from kvstore.server.flags.table import BY_NAME, Kind, Status
from tests.harness.cluster import OURS_ONLY, Cluster
from tests.harness.fixtures import seeds
from tests.harness.linux import only_on_linux

pytestmark = [pytest.mark.medium, OURS_ONLY, only_on_linux("/dev/full")]

ODD = 2
"""The member with drawn settings."""
EXTREMES = {
    Kind.BOOL: ("true", "false"),
    Kind.INT: (-1, 0, 1, 2**63 - 1),
    Kind.UINT: (0, 1, 2**64 - 1),
    Kind.DURATION: ("-1s", "0s", "1ns", "2000000h"),
}
NOT_DRAWN = (
    "version",
    "force-new-cluster",
    "join",
    "initial-cluster-state",
    "memory-mlock",
    "heartbeat",
    "election",
    "raft-",
    "grpc-keepalive",
    "peer-",
)
"""These flags decide how a member starts, or whether it keeps its connections."""
WAIT_S = 60


def write_keys(folder):
    key, pem = rsa.generate_private_key(65537, 1024), formats.Encoding.PEM
    private = key.private_bytes(pem, formats.PrivateFormat.PKCS8, formats.NoEncryption())
    public = key.public_key().public_bytes(pem, formats.PublicFormat.SubjectPublicKeyInfo)
    folder.mkdir()
    (folder / "priv").write_bytes(private)
    (folder / "pub").write_bytes(public)


def draw_flags(random, folder):
    """Return extreme flags that a member accepts."""
    choices = {
        name: EXTREMES.get(flag.kind, flag.choices)
        for name, flag in BY_NAME.items()
        if flag.status is Status.IMPLEMENTED and not name.startswith(NOT_DRAWN)
    }
    choices["auth-token"] = [""] + [
        f"jwt,sign-method={method},{half}-key={folder / half}"
        for method in ("RS256", "PS512")
        for half in ("priv", "pub")
    ]
    choices["log-outputs"] = [folder / "log", "stderr,/dev/full"]
    choices["feature-gates"] = ["AllAlpha=true"]
    flags = []
    for name, values in choices.items():
        if values and (name == "auth-token" or random.random() < 0.5):
            more = [*flags, f"--{name}={random.choice(values)}"]
            with suppress(ConfigError, UsageError):
                build_config(read_settings(parse_command_line(more), {}))
                flags = more
    return flags


class Caller:
    """Root at one member. A refused call returns None."""

    def __init__(self, client):
        self.rpcs, self.metadata = client.rpcs, ()

    def __call__(self, method, /, **fields):
        with suppress(grpc.RpcError):
            request = find_rpc(method).request(**fields)
            return self.rpcs[method](request, timeout=WAIT_S, metadata=self.metadata)

    def log_in(self):
        if response := self("Auth/Authenticate", name="root", password="secret"):
            self.metadata = [("token", response.token)]


def write_each_kind_of_entry(call):
    call("KV/Put", key=b"a", value=b"v")
    call("Lease/LeaseGrant", ID=1, TTL=600)
    call("Lease/LeaseGrant", TTL=1)
    call("KV/Put", key=b"b", value=b"\xff" * 200_000, lease=1, prev_kv=True)
    call("KV/Txn", success=[{"request_put": {"key": b"%d" % each}} for each in range(100)])
    call("Lease/LeaseRevoke", ID=1)
    if deleted := call("KV/DeleteRange", key=b"0", range_end=b"5"):
        call("KV/Compact", revision=deleted.header.revision)
    if added := call("Cluster/MemberAdd", peerURLs=["https://127.0.0.1:1"], isLearner=True):
        call("Cluster/MemberUpdate", ID=added.member.ID, peerURLs=["https://127.0.0.2:1"])
        call("Cluster/MemberRemove", ID=added.member.ID)
    for action in ("ACTIVATE", "DEACTIVATE"):
        call("Maintenance/Alarm", action=action, memberID=1, alarm="CORRUPT")


@pytest.mark.parametrize("seed", seeds(0, 19, short=2))
def test_a_member_with_extreme_flags_and_lost_files_applies_what_the_others_do(seed, tmp_path):
    folder = tmp_path / "files"
    write_keys(folder)
    flags = draw_flags(Random(seed), folder)
    print(*flags)
    run_with(flags, folder, tmp_path)


def test_a_full_log_disk_and_the_largest_compaction_batch_end_no_member(tmp_path):
    (tmp_path / "files").mkdir()
    flags = ["--log-outputs=stderr,/dev/full", f"--compaction-batch-limit={2**63 - 1}"]
    run_with(flags, tmp_path / "files", tmp_path)


def run_with(flags, folder, tmp_path):
    with Cluster(
        3, tmp_path, flags=["--bcrypt-cost=4", "--strict-reconfig-check=false"]
    ) as cluster:
        cluster.launch(ODD, *flags)
        cluster.start()
        cluster.wait_ready(ODD)
        shutil.rmtree(folder)
        usual, odd = Caller(cluster.client(0)), Caller(cluster.client(ODD))
        everything = {"key": b"\0", "range_end": b"\0"}
        create = {**everything, "fragment": True, "prev_kv": True, "progress_notify": True}
        watch = odd.rpcs["Watch/Watch"](
            iter([find_rpc("Watch/Watch").request(create_request=create)])
        )
        assert next(watch).created
        write_each_kind_of_entry(usual)
        assert usual("Auth/UserAdd", name="root", password="secret")
        assert usual("Auth/UserGrantRole", user="root", role="root")
        assert usual("Auth/AuthEnable")
        for call in (usual, odd):
            call.log_in()
            write_each_kind_of_entry(call)
        assert usual("Auth/AuthDisable")
        cluster.wait_ready(0, 1, ODD)
        write_each_kind_of_entry(odd)
        watch.cancel()
        assert cluster.wait_equal_hashes() > 1
        assert all(member.running for member in cluster.members)
