"""``kvstore log``, and the fault that makes a member need a snapshot."""

import re
import shutil
from functools import partial
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.cli import log as command
from kvstore.cli.local import fault_socket
from kvstore.cli.raft_log.logs import Cell, Column, Table
from kvstore.cli.raft_log.operations import Detail, describe
from kvstore.cluster.credentials.rpc_errors import retry
from kvstore.cluster.credentials.security import User, enable_auth
from kvstore.pb import rpc_pb2 as pb
from kvstore.server.apply.users import encode_login, encode_operation
from kvstore.server.auth.tokens import Identity
from kvstore.server.node.as_user import encode_as
from kvstore.server.node.request import Kind, encode
from kvstore.testing import Cluster, FaultMissed, wait_until
from raft import CONF_CHANGE, NORMAL
from tests.cli.fault_command import HANG_S, connect, fault, serving

SHORT_LOG = "--flags=--snapshot-count=50 --snapshot-catchup-entries=10"


@pytest.fixture(autouse=True)
def _own_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("ETCDCTL_USER", raising=False)


@pytest.fixture
def log(capsys):
    def log(*words, code=0):
        assert command.main(words) == code
        printed = capsys.readouterr()
        return printed.out + printed.err

    return log


def line(kind, body, detail=Detail.KEYS):
    data = body if isinstance(body, bytes) else body.SerializeToString()
    return describe((1, NORMAL, encode(kind, data)), detail)


def test_each_detail_shows_more_of_a_request():
    put = pb.RequestOp(request_put=pb.PutRequest(key=b"a b", value=b"secret\n"))
    nested = pb.TxnRequest(success=[pb.RequestOp(request_range=pb.RangeRequest(key=b"c"))])
    delete = pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=b"d/", range_end=b"d0"))
    txn = pb.TxnRequest(
        compare=[pb.Compare(key=b"a", value=b"secret")],
        success=[put, delete],
        failure=[pb.RequestOp(request_txn=nested)],
    )
    body = encode_as(Identity("ann", 1), Kind.TXN, txn.SerializeToString())
    keys = 'txn if a then put "a b", del d/..d0 else (txn then get c)'
    assert line(Kind.AS_USER, body, Detail.KIND) == "txn"
    assert line(Kind.AS_USER, body) == keys
    assert line(Kind.AS_USER, body, Detail.VALUES) == keys.replace('b"', r'b"=secret\x0a')


def test_open_ranges_and_leases_are_shown():
    assert line(Kind.DELETE_RANGE, pb.DeleteRangeRequest(key=b"z", range_end=b"\0")) == "del z.."
    assert line(Kind.PUT, pb.PutRequest(key=b"..", lease=255)) == 'put ".." lease 00000000000000ff'


def test_no_password_hash_or_token_is_shown():
    add = pb.AuthUserAddRequest(name="ann", password="secret", hashedPassword="$2b$hash")
    assert line(Kind.AUTH, encode_operation("UserAdd", add), Detail.VALUES) == "auth UserAdd"
    assert line(Kind.AUTH, encode_login("ann", 1, "t" * 16), Detail.VALUES) == "auth Authenticate"


@given(st.sampled_from([NORMAL, CONF_CHANGE]), st.integers(0, 25), st.binary(), st.binary())
def test_any_entry_gives_one_printable_line(entry_kind, kind, body, key):
    assert describe((1, entry_kind, encode(kind, body, level=1)), Detail.VALUES).isprintable()
    assert line(Kind.PUT, pb.PutRequest(key=key, value=body), Detail.VALUES).isprintable()


def test_side_by_side_fits_the_terminal(monkeypatch):
    monkeypatch.setenv("COLUMNS", "80")
    columns = [Column(name, 2, cells=[Cell("put " + "x" * 9999, 2)]) for name in "ab"]
    _, row, *_ = command.side_by_side(Table([7], columns)).splitlines()
    assert 75 < len(row) <= 80 and row.count("2? put x") == row.count("…") == 2


def test_mistakes_are_named(log, tmp_path):
    assert "pass --data-dir" in log(code=1)
    assert "nowhere is not a directory" in log("--data-dir=nowhere", code=1)
    assert "no write-ahead log in" in log("--data-dir=.", code=1)
    assert "use kvstore history" in log("--data-dir=.", "fruit", code=1)
    assert list(tmp_path.iterdir()) == []
    Path("member/snap").mkdir(parents=True)
    Path("member/snap/db").touch()
    assert "has a --wal-dir" in log("--data-dir=.", code=1)


@pytest.mark.medium
def test_a_member_is_read_while_it_runs_and_after_it_has_stopped(log, tmp_path):
    with Cluster(1, tmp_path, links=False, users={"ann": "secret"}) as cluster:
        cluster.start()
        cluster.client().put("fruit", "red")
        directory = cluster.members[0].data_dir
        words = (f"--data-dir={directory}", "--last=99")
        wait_until(lambda: re.search(r"yes +put fruit\n$", log(*words)), HANG_S, "the commit")
        cluster.kill()

    def files():
        return {p: (p.stat().st_mtime_ns, p.stat().st_size) for p in directory.rglob("*")}

    before = files()
    printed = log(*words, "--values")
    assert re.search(r"yes +put fruit=red\n$", printed) and "auth UserAdd\n" in printed
    assert "unknown" not in printed and "?" not in printed
    assert re.search(r"\? +put fruit\n$", log(f"--data-dir={directory / 'member/wal'}"))
    assert files() == before


@pytest.mark.long
@pytest.mark.parametrize("flags", [[], ["--tls", SHORT_LOG]], ids=["defaults", "short-log"])
def test_lag_makes_a_member_need_a_snapshot_every_time_and_changes_no_key(log, flags):
    directory = Path(".kvstore", "tls" if flags else "local")
    with serving(*flags):
        for target in ("follower", "leader", "follower"):
            name = re.search(r"kill (\w+) until it needs a snapshot", fault("lag", target))[1]
            assert "down already" in fault("lag", name, code=1)
            assert "needs a majority" in fault("lag", "leader", code=1)
            assert re.search(r"^: *\n\d+ +.*del filler\.\.filler", log(), re.MULTILINE)
            before = (directory / f"{name}.log").read_text().count("installed a snapshot")
            fault("heal")
            assert (directory / f"{name}.log").read_text().count("installed a snapshot") > before
            assert "(in a snapshot)" in log("--last=100")
    shutil.rmtree(directory / "infra2.etcd")
    printed = log(code=1)
    assert "infra1 (term" in printed and "infra2: no write-ahead log" in printed


@pytest.mark.medium
def test_lag_needs_root_and_leaves_the_store_as_it_was():
    with serving(SHORT_LOG) as cluster:
        with connect(cluster.port) as client:
            revision = client.put("filler", "stays").header.revision
            enable_auth(client.call, {"root": User("secret")})
        assert "pass --user root:PASSWORD" in fault("lag", "follower", code=1)
        assert "No fault is active" in fault("list")
        fault("lag", "follower", "--user=root:secret")
        fault("heal")
        with connect(cluster.port, user="root", password="secret") as client:
            found = client.get("filler")
        assert (found.count, found.header.revision) == (1, revision)


@pytest.mark.medium
def test_a_lag_that_takes_too_long_is_undone(tmp_path, monkeypatch):
    monkeypatch.setattr("kvstore.cluster.faults.lagging.MAX_LAG_S", 0.0)
    with Cluster(3, tmp_path, links=False) as cluster:
        cluster.start()
        with pytest.raises(FaultMissed, match="lower --snapshot-count"):
            cluster.lag("follower")
        assert all(member.running for member in cluster.members)


@pytest.mark.medium
def test_a_lag_is_listed_while_it_fills_the_log():
    with (
        serving("--flags=--snapshot-count=1000000000"),
        fault_socket.connect(Path(".kvstore/local")) as connection,
    ):
        connection.sendall(b'{"name": "lag", "arguments": ["follower"]}\n')
        row = re.compile(r"^kill infra\d until it needs a snapshot +(\w+)", re.MULTILINE)
        assert wait_until(lambda: row.search(fault("list")), HANG_S, "its row")[1] == "active"


@pytest.mark.medium
def test_lag_refuses_a_cluster_with_an_added_member():
    with serving() as cluster:
        with connect(cluster.port) as client:
            add = partial(client.add_member, f"http://127.0.0.1:{cluster.port + 5}", learner=True)
            retry(add, HANG_S, "a learner is added")
        assert "other members have joined" in fault("lag", "follower", code=1)
