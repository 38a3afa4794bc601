"""Each flag of etcdctl works, or is refused with the reason. `test_like_etcdctl` compares lines."""

import json
import re
import subprocess

import pytest

from kvstore.cli.commands import COMMANDS, IN_ETCDCTL
from kvstore.cli.completion import parser_of
from kvstore.cli.connection import settings_of
from kvstore.cluster.processes.launch import free_ports
from kvstore.testing import Cluster, wait_until
from tests.cli.here import kvstore, output
from tests.cli.terminal import HANGS_S, KVSTORE, clean_environment
from tests.harness.etcd_programs import etcd_binary

pytestmark = pytest.mark.etcd(links=False)


def help_of_etcdctl(*words):
    command = [etcd_binary("etcdctl"), *words, "--help"]
    done = subprocess.run(command, capture_output=True, text=True, env=clean_environment())
    return done.stdout + done.stderr


@pytest.mark.medium
@pytest.mark.parametrize("name", [n for n in IN_ETCDCTL if n in COMMANDS and COMMANDS[n].connects])
def test_every_flag_in_the_help_of_etcdctl_is_known(name):
    parser = parser_of(name)
    for second, each in (parser.commands() or {"": parser}).items():
        text = help_of_etcdctl(name, *second.split())
        rows = re.findall(r"(?m)^ +(?:(-\w), )?(--[\w-]+)(\[?)", text)
        assert len(rows) > 15
        for short, flag, is_switch in rows:
            action = each._option_string_actions[flag]
            assert (action.nargs == 0) == bool(is_switch), flag
            assert not short or short in action.option_strings


@pytest.mark.medium
@pytest.mark.parametrize(
    ("line", "code", "said"),
    [
        ("put refused 1 -d example.invalid", 128, "SRV is not supported"),
        ("put refused 1 --auth-jwt-token=t", 128, "use --user"),
        ("put refused 1 --insecure-transport=false --endpoints http://{}", 128, "demands TLS"),
        ("put refused 1 --insecure-skip-tls-verify --endpoints https://{}", 128, "always verifies"),
        ("put refused 1 --insecure-skip-tls-verify --insecure-transport=0", 128, "always verifies"),
        ("put refused 1 --insecure-transport=false --dial-timeout 1ms", 1, "no connection"),
        ("status --insecure-transport=false --endpoints http://{}", 2, "demands TLS"),
        ("snapshot save none/f --dial-timeout 5x", 2, "not a duration"),
        ("--max-request-bytes 5 put refused 1", 1, "larger than max"),
        ("member list --max-recv-bytes=5", 1, "larger than max"),
        ("put refused 1 -w protobuf", 2, "choose from"),
        ("put refused 1 2", 128, "2 arguments"),
        ("put refused 1 --lease 1ffffffffffffffff", 2, "out of range"),
        ("put refused -hello", 2, "unrecognized"),
        ("put refused 1 --prev", 2, "unrecognized"),
        ("put refused 1 --lease", 2, "expected one argument"),
        ("--prev-kv del put refused", 2, "expected a command"),
        ("user --detail get list", 2, "expected a command"),
        ("comp 1", 2, "unknown command"),
        ("endpoint h", 2, "invalid choice"),
        ("get a --rev 08", 2, "not an integer"),
        ("get a --min-mod-rev 3 --max-mod-rev 2", 128, "is above"),
        ("get a --print-value-only -w json", 128, "only for `--write-out=simple`"),
        ("put refused 1 --cacert=", 128, "passed to --cacert option; name a file, or omit"),
        ("put refused 1 --cert ''", 128, "empty string is passed to --cert option"),
        ("put refused 1 --key=a.key --key=", 128, "empty string is passed to --key option"),
        ("get a --decode -w fields", 128, "prints YAML"),
        ("member add refused --peer-urls http://127.0.0.1:1 --learner -w fields", 4, "fields not"),
        ("role grant-permission r read '' b", 128, "empty key"),
        ("watch -i", 128, "one kvstore watch for each"),
        ("watch a b c -- true", 128, "range_end"),
    ],
)
def test_a_refusal_has_its_reason_and_no_effect(shared_etcd, line, code, said):
    done = kvstore(shared_etcd, line.format(shared_etcd.endpoints[0].rpartition("/")[2]))
    assert (done.returncode, done.stdout, said in done.stderr) == (code, "", True), done.stderr
    client = shared_etcd.client(timeout_s=HANGS_S)
    assert (client.value("refused"), len(client.members())) == (None, len(shared_etcd.numbers))


@pytest.mark.medium
@pytest.mark.parametrize(
    ("variable", "value", "said"),
    [
        ("HEX", "yes", "ETCDCTL_HEX: 'yes' is neither true nor false"),
        ("WRITE_OUT", "yaml", "ETCDCTL_WRITE_OUT: invalid choice"),
        ("DISCOVERY_SRV", "example.invalid", "SRV is not supported"),
        ("WATCH_KEY", "b", "given twice"),
        ("WATCH_RANGE_END", "b", "needs ETCDCTL_WATCH_KEY"),
    ],
)
def test_a_variable_is_refused_with_the_reason(shared_etcd, variable, value, said):
    line = "watch a --rev 1 --command-timeout 0"
    done = kvstore(shared_etcd, line, **{f"ETCDCTL_{variable}": value})
    assert (done.returncode in (2, 128), said in done.stderr) == (True, True), done.stderr


@pytest.mark.medium
@pytest.mark.parametrize(
    "line",
    ["du", "endpoint health", "export", "history a", "snapshot save {}", "status", "ui", "watch a"],
)
def test_every_kind_of_command_refuses_an_empty_tls_flag(shared_etcd, line, tmp_path):
    done = kvstore(shared_etcd, f"{line.format(tmp_path / 'backup')} --cacert=")
    assert done.returncode == {"status": 2, "ui": 1}.get(line, 128)
    assert "empty string is passed to --cacert option" in done.stderr


@pytest.mark.medium
def test_an_empty_tls_variable_counts_as_unset_as_in_etcdctl(shared_etcd):
    empty = dict.fromkeys(("ETCDCTL_CACERT", "ETCDCTL_CERT", "ETCDCTL_KEY"), "")
    assert output(shared_etcd, "put empty 1", **empty) == "OK\n"


@pytest.mark.medium
def test_another_api_version_is_ignored_with_a_warning(shared_etcd):
    done = kvstore(shared_etcd, "put api 1", ETCDCTL_API="2")
    assert (done.returncode, "ETCDCTL_API=2 is ignored" in done.stderr) == (0, True)


@pytest.mark.medium
def test_a_switch_has_a_variable_which_the_flag_overrides(shared_etcd):
    output(shared_etcd, "put h 1")
    assert output(shared_etcd, "get h", ETCDCTL_HEX="1") == "\\x68\n\\x31\n"
    assert output(shared_etcd, "get h --hex=false", ETCDCTL_HEX="1") == "h\n1\n"


@pytest.mark.medium
@pytest.mark.parametrize("value", ["-1", "-.5", "- item", "--name=a b"])
def test_a_value_that_cannot_be_a_flag_needs_no_separator(shared_etcd, value):
    output(shared_etcd, ["put", "dashed", value])
    assert output(shared_etcd, "--print-value-only get dashed") == f"{value}\n"


@pytest.mark.medium
def test_repeated_endpoints_add_up(shared_etcd):
    live, dead = shared_etcd.endpoints[0], f"127.0.0.1:{free_ports(1)[0]}"
    words = [f"--endpoints={dead}", "endpoint", "health", "--endpoints", f'"{live}",{live}']
    done = kvstore(shared_etcd, [*words, "--dial-timeout=1s", "-w", "json"])
    found = [(each["endpoint"], each["health"]) for each in json.loads(done.stdout)]
    assert (done.returncode, found) == (1, [(dead, False), (live, True), (live, True)])


@pytest.mark.medium
def test_the_flags_of_newer_versions_select_keys(shared_etcd):
    client = shared_etcd.client(timeout_s=HANGS_S)
    a, b, _ = (client.put(key, "").header.revision for key in ("n/a", "n/b", "n/a"))
    for flags, keys in {
        f"--min-create-rev {b}": ["n/b"],
        f"--max-create-rev {a}": ["n/a"],
        f"--min-mod-rev {b + 1}": ["n/a"],
        f"--max-mod-rev {b}": ["n/b"],
        "--stream --max-mod-rev -1": ["n/a", "n/b"],
    }.items():
        assert output(shared_etcd, f"get n/ --prefix {flags}").split() == keys
    assert output(shared_etcd, "del n/a n/c --range") == "2\n"


@pytest.mark.parametrize(
    ("flags", "period_ms", "timeout_ms"),
    [
        ("", 30_000, 20_000),
        ("--keepalive-time 2s --keepalive-timeout 6s", 10_000, 6_000),
        ("--keepalive-time 30 --keepalive-timeout 1.5", 30_000, 1_500),
        ("--keepalive-time 0 --keepalive-timeout 9999h", 2**31 - 1, 2**31 - 1),
    ],
)
def test_the_keepalive_flags_reach_the_channel(flags, period_ms, timeout_ms):
    options = dict(settings_of(parser_of("get").read(flags.split())).channel_options())
    found = options["grpc.keepalive_time_ms"], options["grpc.keepalive_timeout_ms"]
    assert found == (period_ms, timeout_ms)


@pytest.mark.medium
def test_debugging_shows_no_password(shared_etcd):
    flags = (f"--endpoints={shared_etcd.endpoints[0]}", "--user=a:secret", "--password=secret")
    command = [*KVSTORE, "--debug", *flags, "--command-timeout=60s", "get", "none"]
    done = subprocess.run(command, capture_output=True, text=True, env=clean_environment())
    assert (done.returncode, done.stdout, "secret" in done.stderr) == (0, "", False)
    assert f"endpoints: {shared_etcd.endpoints[0]}\n" in done.stderr


@pytest.mark.medium
def test_the_snapshot_commands_take_global_flags_anywhere(shared_etcd, tmp_path):
    file, flags = tmp_path / "file", f"--endpoints {shared_etcd.endpoints[0]} --debug=0"
    output(shared_etcd, f"{flags} snap sa {file} -w json")
    assert output(shared_etcd, f"{flags} -w fields snapshot status {file}").startswith('"Hash" : ')
    line = f"--data-dir {tmp_path}/d {flags} snapshot --mark-compacted=1 restore {file}"
    restored = output(shared_etcd, f"{line} --bump-revision 0x1000 --initial-memory-map-size 1")
    assert 0x1000 < int(restored.splitlines()[0].split()[-1]) < 0x2000


@pytest.mark.long
def test_the_variable_for_skipping_verification_only_warns(tmp_path):
    with Cluster(1, tmp_path, links=False, tls=True) as cluster:
        cluster.start()
        skip = {"ETCDCTL_INSECURE_SKIP_TLS_VERIFY": "true"}
        unverified = kvstore(cluster, "get a --dial-timeout 1s --command-timeout 1s", **skip)
        verified = kvstore(cluster, f"get a --cacert {cluster.tls.cacert}", **skip)
    assert (unverified.returncode, verified.returncode) == (1, 0)
    assert "is ignored" in verified.stderr


@pytest.mark.long
def test_defragmenting_a_cluster_leaves_out_its_learner(tmp_path):
    with Cluster(1, tmp_path, links=False) as cluster:
        cluster.start()
        cluster.add_member(learner=True)
        voter, learner = cluster.client_urls
        wait_until(lambda: learner in output(cluster, "member list"), HANGS_S, "it has a URL")
        done = kvstore(cluster, "defrag --cluster")
        alone = kvstore(cluster, f"defrag --endpoints {learner}")
    assert (done.returncode, alone.returncode) == (0, 1)
    assert done.stdout == f"Finished defragmenting etcd member[{voter}]\n"
    assert done.stderr.startswith(f"Left out etcd member[{learner}]")


@pytest.mark.medium
def test_a_ttl_may_have_a_unit(shared_etcd):
    assert "TTL(120s)" in str(kvstore(shared_etcd, "lease grant 2m").stdout)
