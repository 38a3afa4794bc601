"""The pages for operators run as printed, and print what they show.

`tests/kube/test_runbook.py` adds the real kube-apiserver.
"""

import json
import shutil

import pytest

from tests.docs.pages import blocks, command, commands
from tests.docs.terminal import BUMP, READY
from tests.harness.etcd_programs import etcd_binary

pytestmark = pytest.mark.long

OPERATING, BACKUP = "docs/operating.md", "docs/backup.md"
PORTS = {"m1": 2379, "m2": 22379, "m3": 32379}


def member(name, cluster="m1 m2 m3"):
    """Return the command that starts a member."""
    client, peer = (f"http://127.0.0.1:{PORTS[name] + offset}" for offset in (0, 1))
    peers = ",".join(f"{other}=http://127.0.0.1:{PORTS[other] + 1}" for other in cluster.split())
    return (
        f"kvstore server --name {name} --data-dir {name}.etcd --initial-cluster {peers}"
        f" --listen-client-urls {client} --advertise-client-urls {client}"
        f" --listen-peer-urls {peer} --initial-advertise-peer-urls {peer}"
    )


def eventually(command):
    return f"until {command}; do sleep 0.2; done"


def value(terminal, key, port=2379):
    return terminal.shell(f"kvstore get {key} --print-value-only --endpoints=127.0.0.1:{port}")


def grow(terminal):
    """Build the page's cluster of three, and leave m3 stopped. Return the members' commands."""
    [founder] = commands(*blocks(OPERATING, "Start a member"))
    second, third, first = commands(*blocks(OPERATING, "Add a member"))
    with terminal.running(founder):
        terminal.shell("kvstore put before kept")
        terminal.run(second)
        with terminal.running(third):
            pass
    terminal.run(first)
    return first, second, third


@pytest.mark.skipif(not shutil.which("curl"), reason="curl is not installed")
def test_members_are_added_replaced_and_removed(terminal):
    grow(terminal)
    terminal.follow(blocks(OPERATING, "Replace a member"))
    assert value(terminal, "before", 32379) == "kept\n"
    look_up, remove = commands(*blocks(OPERATING, "Remove a member"))
    terminal.run(look_up)
    terminal.shell(eventually(f"{remove.text} >removed"))  # the page says to try again
    terminal.run(remove._replace(text="cat removed"))
    for heading in ("Rolling restart", "Monitoring"):
        terminal.follow(blocks(OPERATING, heading))


def test_the_advice_on_nospace_ends_the_alarm(terminal):
    terminal.enter_context(
        terminal.running(f"{member('m1', 'm1')} --quota-backend-bytes=500000", READY)
    )
    terminal.shell('for n in {1..100}; do kvstore put k "$(printf %90000d $n)" || break; done')
    terminal.shell(eventually("kvstore alarm list | grep NOSPACE"))
    terminal.follow(blocks(OPERATING, "Alarms"))
    assert terminal.shell("kvstore put a b") == "OK\n"


def test_a_restore_goes_back_to_the_backup(terminal):
    starts = grow(terminal)
    terminal.follow(blocks(BACKUP, "Back up"))
    terminal.follow(blocks(BACKUP, "Schedule backups"))
    terminal.shell(eventually("kvstore put before lost"))
    terminal.close()
    terminal.follow(blocks(BACKUP, "Restore"))
    for start in starts:
        terminal.enter_context(terminal.running(start.text))
    for port in PORTS.values():
        assert value(terminal, "before", port) == "kept\n"


def test_a_directory_of_etcd_is_converted(terminal):
    [start] = commands(*blocks(BACKUP, "Move from etcd"))
    with terminal.running(start.edited("kvstore server", str(etcd_binary("etcd"))).text):
        terminal.shell(eventually("kvstore put k etcd"))
    terminal.run(start)
    assert value(terminal, "k") == "etcd\n"
    assert (terminal.directory / "m1.etcd/member.etcd").is_dir()


def test_a_cluster_that_lost_its_quorum_serves_and_grows_again(terminal):
    with terminal.running(member("m1")):
        with terminal.running(member("m2")), terminal.running(member("m3"), READY):
            terminal.shell(eventually("kvstore put before kept"))
        terminal.shell(eventually("etcdctl endpoint status -w fields | grep '\"Leader\" : 0'"))
        [status] = commands(*blocks(BACKUP, "Lost quorum"))
        terminal.run(status.edited("status", "status --dial-timeout=10s --command-timeout=10s"))
        assert "RAFT INDEX" in terminal.shell("kvstore endpoint status -w table")
    terminal.shell("rm -r m2.etcd m3.etcd")

    terminal.follow(blocks(BACKUP, "Force a new cluster"))
    terminal.close()

    with terminal.running(member("m1"), READY):
        terminal.run(command(OPERATING, "--name m2"))
        assert value(terminal, "before", 22379) == "kept\n"

        # The reference says that etcd's way works too.
        add = "etcdctl member add m3 --learner --peer-urls=http://127.0.0.1:32380"
        terminal.shell(eventually(add))
        with terminal.running(f"{member('m3')} --initial-cluster-state existing", READY):
            promote = "etcdctl member promote $(etcdctl member list | grep m3, | cut -d, -f1)"
            terminal.shell(eventually(promote))
            assert value(terminal, "before", 32379) == "kept\n"


def test_a_cluster_goes_back_to_copies_and_the_lost_writes_can_be_read(terminal):
    put_back, status = blocks(BACKUP, "Go back to copies of the directories")
    rescue = blocks("docs/reference/recovery.md", "What is lost")[0].text

    def start():
        for name, ready in (("m3", ""), ("m1", ""), ("m2", READY)):
            terminal.enter_context(terminal.running(member(name), ready))

    def write(text):
        start()
        terminal.shell(f"kvstore put k {text}")
        assert value(terminal, "k", 32379) == f"{text}\n"
        terminal.close()

    write("copied")
    terminal.shell("for m in m1 m2 m3; do cp -a $m.etcd $m.copy; done")
    write("lost")

    terminal.follow([put_back])

    start()
    assert {value(terminal, "k", port) for port in PORTS.values()} == {"copied\n"}
    terminal.follow([status])
    terminal.close()
    copy, _, serve_alone = rescue.replace(":423", ":23").partition("\n")  # m1 is down now
    terminal.shell(copy)
    with terminal.running(serve_alone, READY):
        assert value(terminal, "k") == "lost\n"


def test_the_restore_for_kubernetes_expires_every_revision_seen(terminal):
    page = "docs/kubernetes.md"
    as_apiserver = (
        "kvstore --endpoints=https://127.0.0.1:2379 --cacert=certs/ca.crt"
        " --cert=certs/client-apiserver.crt --key=certs/client-apiserver.key"
    )
    terminal.follow(blocks(page, "Run your own kube-apiserver"))
    terminal.shell(f"{as_apiserver} put /registry/a saved")
    terminal.follow(blocks(page, "Back up"))
    terminal.shell(f"{as_apiserver} put /registry/a lost")
    terminal.close()

    terminal.follow(blocks(page, "Restore"))

    terminal.run(command(page, "kvstore server"))
    assert "saved" in terminal.shell(f"{as_apiserver} get /registry/a")
    read = json.loads(terminal.shell(f"{as_apiserver} get /registry/a -w json"))
    assert read["header"]["revision"] > BUMP
    watch = f"{as_apiserver} watch /registry/a --rev 4 || true"
    assert "has been compacted" in terminal.shell(watch)
