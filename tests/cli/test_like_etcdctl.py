"""A line has the same result when kvstore runs it on one cluster and etcdctl on its twin."""

import json
import re
import shlex

import pytest

from kvstore.cluster.processes.launch import PROGRAM
from kvstore.pb import rpc_pb2
from kvstore.testing import Cluster
from tests.cli.etcdctl_output import ASCII_FRAMES, comparable, plain
from tests.cli.here import kvstore
from tests.harness.etcd_programs import etcd_binary
from tests.harness.etcdctl import run_etcdctl

pytestmark = pytest.mark.medium


def etcdctl(cluster, line, stdin=""):
    patient = ("--command-timeout=60s", "--dial-timeout=60s")
    return run_etcdctl([*patient, *shlex.split(line)], cluster.endpoints[:1], stdin, 120)


@pytest.fixture(scope="module", params=["kvstore", pytest.param("etcd", marks=pytest.mark.long)])
def twins(request, tmp_path_factory):
    program = PROGRAM if request.param == "kvstore" else [etcd_binary("etcd")]
    options = {"program": program, "links": False, "flags": ["--bcrypt-cost=4"]}
    with (
        Cluster(1, tmp_path_factory.mktemp("ours"), **options) as ours,
        Cluster(1, tmp_path_factory.mktemp("theirs"), **options) as theirs,
    ):
        ours.start()
        theirs.start()
        yield ours, theirs


def same(twins, line, stdin="", ids=("", "")):
    """Run a line on both, with each one's own id in place of {}. Return both outputs."""
    if re.match(r"member (add|promote|remove|update)", line):
        # etcd answers a change of members before its Raft knows it as applied, and drops another
        # that comes in between. Any write through the log ends that time.
        for twin in twins:
            etcdctl(twin, "del no-such-key")
    ours = kvstore(twins[0], line.format(ids[0]), stdin.encode())
    theirs = etcdctl(twins[1], line.format(ids[1]), stdin)
    assert comparable(ours) == comparable(theirs), (line, ours.stderr, theirs.stderr)
    if theirs.returncode and "etcdserver: " in theirs.stderr:
        assert ours.stderr.splitlines()[-1] == theirs.stderr.splitlines()[-1], line
    assert bool(ours.stderr) == bool(ours.returncode)
    return ours.stdout, theirs.stdout


def script(twins, text, **options):
    for line in filter(None, map(str.strip, re.split(r"[;\n]", text))):
        same(twins, line, **options)


def test_users_roles_and_authentication(twins):
    script(twins, """
        user list; auth enable; user add app:se:cret; user add app:x; user add :x; user add
        user add a:b --new-user-password c -w json; user add cn --no-password; user list -w json
        role add r; role add r; role add s -w json; role list; role list -w json; role get none
        role grant-permission r read a; role grant-permission r WRITE a b
        role grant-permission --prefix=true r readwrite p/
        role grant-permission r read z --from-key
        role grant-permission s read '' --prefix; role grant-permission r all a
        role grant-permission r
        role grant-permission r read a b --prefix; role get r; role get r -w json; role get s
        user grant-role app r; user grant-role app none; user get app; user get cn
        user get app -w json; user get app --detail; user get none
        role revoke-permission r a; role revoke-permission r a b; role revoke-permission r a
        role revoke-permission r z --from-key; role revoke-permission r --prefix p/ -w json
    """)  # fmt: skip
    same(twins, "user add root --interactive=false", "first\n")
    same(twins, "user passwd root --interactive=false", "secret\n")
    script(twins, """
        auth status; auth enable; role add t; --user root:first user list
        --user app:se:cret user list
        --user root:secret auth status -w json; role --user root:secret get root
        endpoint health --user app:se:cret; auth disable --user root --password secret
        user revoke-role app r; user revoke-role app r; user delete app
        role delete r; role delete r
    """)  # fmt: skip


def test_leases(twins):
    ids = [text.split()[1] for text in same(twins, "lease grant 600")]
    script(twins, """
        lease timetolive {} -w json; put leased 1 --lease {}; lease timetolive {} --keys
        lease timetolive --keys {} -w json; lease list; lease list -w json
        lease timetolive {} --keys -w fields; lease keep {} --once -w fields; lease l -w fields
        lease keep-alive --once {}; lease keep-alive {} --once -w json; lease revoke {}
        lease revoke {}; lease timetolive {}; lease keep-alive --once {}; lease keep-alive {}
        lease list -w json; lease grant 600 -w json; lease grant x; lease grant; lease revoke xyz
        lease grant 99999999999; lease revoke 1ffffffffffffffff
    """, ids=ids)  # fmt: skip


@pytest.mark.parametrize("form", ["simple", "json", "fields"])
@pytest.mark.parametrize(
    "text",
    [
        '\nput t/a 1\nput "t/b c" "x\\ty\\xff\\u00e9\\101\\""\nput -- t/- -1\n\n\n',
        'value("t/a") = "1"\nver("t/a") > "0"\nc("no") < "1"\n\nget t/ --prefix --limit 2\n\n\n',
        'mod("t/a") != "0"\r\n\r\nput t/a 2 --prev-kv\r\ndel t/x t/y\r\n\r\nget t/a\r\n\r\n',
        'val("t/a") = "no"\n\nput t/a 3\n\nget t/a --keys-only\ndel --prefix t/b --prev-kv\n\n',
        "\nput t/a 1\nput t/a 2\n\n\n",
        "\nput t/a cut-short\n",
        'size("t/a") = "1"\n\n\n\n',
        'mod("t/a") = "x"\n\n\n\n',
        "\nwatch t/a\n\n\n",
        "\np t/a\u00a0b c\u00a0\ng t/a\u00a0b --rev=-0x1\n\n\n",
    ],
)
def test_transactions(twins, text, form):
    same(twins, f"txn -w {form}", text)


def test_alarms_compaction_and_defragmentation(twins):
    same(twins, "alarm list")
    for cluster in twins:
        with cluster.client(timeout_s=60) as client:
            request = rpc_pb2.AlarmRequest(action="ACTIVATE", memberID=7, alarm="NOSPACE")
            client.put("k", "v")
            client.call("Maintenance/Alarm", request)
    script(twins, """
        alarm list -w fields; endpoint health -w fields; alarm list; alarm list -w json
        alarm list x; endpoint health; endpoint health -w json
        compaction 2 --physical; compaction 2; compaction 9999; compaction x; compaction
        defrag; defrag --cluster; alarm disarm; alarm disarm -w json; endpoint health --cluster
    """)  # fmt: skip


def test_members(twins):
    def added():
        line = "member add new --learner --peer-urls=http://127.0.0.1:1"
        return [text.split()[1] for text in same(twins, line)]

    script(
        twins, "member list; member list -w json; member add x; member remove xyz; member remove"
    )
    script(twins, "member remove 1; member update 1")
    ids = added()
    script(twins, """
        member promote {}; member update {} --peer-urls http://127.0.0.1:2; move-leader xyz
        member remove {}; member remove {}
    """, ids=ids)  # fmt: skip


@pytest.mark.parametrize("form", ["simple", "table", "json", "fields"])
@pytest.mark.parametrize("line", ["member list", "endpoint status", "endpoint hashkv --cluster"])
def test_on_one_cluster_even_the_ids_and_the_frames_are_equal(twins, line, form):
    def equal():  # the size and the log may just be changing
        results = [run(twins[0], f"{line} -w {form}") for run in (kvstore, etcdctl)]
        texts = [result.stdout.translate(ASCII_FRAMES) for result in results]
        seen.append([plain(json.loads(text)) if form == "json" else text for text in texts])
        return seen[-1][0] == seen[-1][1]

    seen = []
    assert any(equal() for _ in range(20)), seen[-1]


@pytest.mark.parametrize(
    "text",
    [
        # Flags and operands
        """put f/a 1; put f/ab 2; put f/b --prev-kv -- -3; put -- f/c --; put - -; put f/a 4 --hex
        get f/a -wjson; get f/a -w=json; get f/a -w json --write-out simple; get -- --prefix
        get f/a --prefix --prefix=false; get f/a --prefix=0 --prefix; get f/a --prefix true
        get f/a --rev 02; get f/ --prefix --limit 0x2 --sort-by= --order=descend; get f/a --rev -1
        get '' --from-key --limit=1_0 --keys-only; get ''; get f/a '' --help=false
        put f/a --ignore-value --lease=0; put f/a 5 --ignore-lease; del f/ --prefix=T --prev-kv""",
        # Shortened commands, and flags before them
        """p s/a 1; g s/a; --limit 1 --prefix=true get s/; -wjson ge s/a; --hex get s/a; mem l
        endpoint --cluster heal; compact 99999; lease g 0; role --debug=false l; del s/a""",
        # Global flags
        """put g 1 --insecure-transport --insecure-discovery=false --discovery-srv-name x
        get g --keepalive-time 1s --keepalive-timeout=0.5m; get g --keepalive-time=0
        --insecure-skip-tls-verify get g; get g --cacert=; get g --key ''; get g --password -x
        get g --print-value-only -w json; get g --print-value-only -w fields; defrag --data-dir=""",
        # -w fields
        """put w 'a"\\\t\u00e9\u200b\udcff' -w fields; put w 2 --prev-kv -w fields
        get w -w fields --hex; get w --count-only -w fields; del w --prev-kv -w fields
        role add w -w fields; role grant w read w --prefix -w fields; role get w -w fields
        role list -w fields; user add w --new-user-password -x -w fields; user grant w w -w fields
        user get w --detail -w fields; user get w -w fields; user list -w fields
        user del w -w fields; role del w -w fields; auth status -w fields""",
    ],
    ids=["syntax", "commands", "global", "fields"],
)
def test_a_line_has_the_same_output_and_effect(twins, text):
    def contents(cluster):
        with cluster.client(timeout_s=60) as client:
            return [(kv.key, kv.value, kv.mod_revision) for kv in client.get("", prefix=True).kvs]

    script(twins, text)
    assert contents(twins[0]) == contents(twins[1])


@pytest.mark.parametrize("flags", ["", "--prefix --prev-kv --progress-notify -w fields"])
def test_a_watch_runs_its_command_until_it_fails(twins, flags):
    for cluster in twins:
        with cluster.client(timeout_s=60) as client:
            first = client.put("watched", "1").header.revision
            client.delete("watched")
    script(twins, f"""
        watch watched --rev {first} {flags} -- false --flag; watch watched --rev {first} -- ./none
        watch watched --; watch
    """)  # fmt: skip


@pytest.mark.long
def test_a_password_flag_makes_the_colon_part_of_the_name(twins):
    script(twins, """
        user delete root; role delete root
        user add root:1; user add x:y --new-user-password z; auth enable
        --user x:y --password z user get x:y; --user root:1 --password 1 user list
    """)  # fmt: skip
    assert kvstore(twins[0], "user list --user root:1", ETCDCTL_PASSWORD="other").returncode == 0
    script(twins, "auth disable --user root:1; user delete root; role delete root")


def test_locks_run_commands(twins):
    script(twins, "lock job true; lock; elect; elect a; elect a b -l")
    assert kvstore(twins[0], "lock job no-such-program").returncode == 1
    assert kvstore(twins[0], "lock job -- sh -c 'exit 7'").returncode == 7
