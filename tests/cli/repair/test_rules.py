"""One short story on real processes for each rule of the repair."""

import contextlib
import os
import pty
import re
import shlex
import shutil
import signal
import socket
import subprocess

import pytest

from kvstore.cli.local.record import Record
from kvstore.pb import rpc_pb2
from kvstore.server.mvcc.bump import FIXED_BUMP
from kvstore.testing import wait_until
from tests.cli.here import run_here
from tests.cli.repair.machine import PASSWORD, WAIT_S, Machine


@pytest.fixture
def started(tmp_path):
    """Starts a cluster that has one write."""
    with contextlib.ExitStack() as stack:

        def start(size=3, *options, added=()):
            machine = stack.enter_context(contextlib.closing(Machine(tmp_path, size, *options)))
            machine.start()
            for name in added:
                machine.add(name)
            machine.write()
            return machine

        yield start


def repaired_without_rebuild(machine, *words, **more):
    text = machine.repair(*words, agrees=False, **more)
    assert "All members serve" in text
    assert "Creating" not in text
    assert "missing" not in text
    assert machine.stored_keys() >= machine.acknowledged
    return text


@pytest.mark.parametrize("options", [[], ["--tls"], ["--data-dir=."]])
def test_a_repair_in_a_wrong_directory_creates_nothing(tmp_path, monkeypatch, options):
    monkeypatch.chdir(tmp_path)
    done = run_here(["local", "--repair", *options], {})
    assert (done.returncode, os.listdir()) == (1, [])
    assert "nothing to repair" in done.stderr


@pytest.mark.medium
def test_each_command_names_the_other_one_where_only_that_works(started):
    machine = started(1)

    def follow_advice(*words):
        refused = machine.run(*words)
        assert refused.process.wait(WAIT_S) == 1
        advised = shlex.split(refused.text.splitlines()[-1].rpartition("kvstore ")[2])
        assert machine.run(*advised).prints("All members serve")

    follow_advice("local", *machine.options, "--repair")
    machine.local.end()
    follow_advice("fault", "--data-dir=d", "repair")
    assert not list(machine.data.glob("backup-*"))


@pytest.mark.long
def test_killed_members_are_started_although_the_lost_leader_had_a_further_entry(started):
    machine = started()
    with machine.client() as client:
        leader_id = client.status().leader
    [leader] = [name for name, each in machine.members().items() if leader_id == each.ID]
    machine.fault("kill", *machine.own.keys() - {leader})
    assert not machine.try_write(leader)
    machine.remove(leader)
    repaired_without_rebuild(machine)


@pytest.mark.long
@pytest.mark.parametrize("options", [[], ["--tls", "--faults"]])
def test_added_members_that_serve_are_found_although_no_file_names_them(started, options):
    machine = started(1, *options, added=["m1", "m2"])
    machine.local.end()
    machine.remove("infra1")
    (machine.data / "served").write_text("")
    machine.write("m1")
    repaired_without_rebuild(machine)


@pytest.mark.long
def test_nothing_starts_beside_a_stopped_quorum_of_added_members_until_they_are_gone(started):
    machine = started(1, added=["m1", "m2"])
    machine.local.end()
    for added in machine.added.values():
        added.process.send_signal(signal.SIGSTOP)
    assert "could split" in machine.repair("--gone=m1,m2")
    for added in machine.added.values():
        added.end(signal.SIGKILL)
    (machine.data / "infra1.etcd").rename(machine.cwd / "away")
    assert not machine.launch().prints("Ctrl-C stops")
    assert "--gone=m1,m2" in machine.repair()
    (machine.cwd / "away").rename(machine.data / "infra1.etcd")
    assert "--gone=m1,m2" in machine.repair()
    assert "drops the members that you added: m1, m2" in machine.repair("--gone=m1,m2")
    assert machine.stored_keys() >= machine.acknowledged


@pytest.mark.long
def test_a_rebuild_takes_the_data_of_an_added_member_that_runs(started):
    machine = started(2, added=["m1"])
    machine.write("m1")
    machine.local.end(signal.SIGKILL)
    machine.remove("infra1", "infra2")
    assert "Restored all members from m1" in machine.repair()
    assert machine.stored_keys() >= machine.acknowledged


@pytest.mark.long
@pytest.mark.parametrize("login", ["", f"root:{PASSWORD}", "another:user", "root"])
def test_a_serving_cluster_with_users_keeps_its_learner_with_or_without_a_login(started, login):
    machine = started()
    machine.enable_authentication()
    machine.add("learner", learner=True, starts=False)
    before = machine.members()
    machine.remove("infra1")
    assert "authentication failed" in machine.repair("--user=root:wrong")
    assert machine.members() == before
    text = repaired_without_rebuild(machine, variables={"ETCDCTL_USER": login})
    assert ("Restarting" in text) == (PASSWORD not in login)
    assert machine.members().keys() == before.keys()
    processes = subprocess.check_output(["ps", "-Awwo", "args"], text=True)
    assert f"{machine.data}/.repairing" not in processes, "the temporary certificate still works"


@pytest.mark.long
@pytest.mark.parametrize("is_stopped", [False, True])
def test_a_possible_loss_needs_a_yes(started, is_stopped):
    machine = started(1)
    machine.local.end() if is_stopped else machine.fault("kill", "infra1")
    next(machine.data.rglob("*.wal")).write_text("damaged")
    assert "add --yes" in machine.repair(agrees=False)
    assert not any(machine.data.glob("backup-*"))
    keyboard, terminal = pty.openpty()
    for reply, goes_on in ((b"\n", False), (b"yes\n", True)):
        os.write(keyboard, reply)
        text = machine.repair(agrees=False, stdin=terminal, stderr=terminal)
        assert "Writes may be missing" in text
        assert b"[y/N]" in os.read(keyboard, 4096)
        assert ("All members serve" in text) == any(machine.data.glob("backup-*")) == goes_on
    os.close(keyboard)
    os.close(terminal)


@pytest.mark.long
@pytest.mark.parametrize("is_copy", [False, True])
def test_after_a_crash_only_a_directory_that_was_put_back_gets_a_warning(started, is_copy):
    machine = started(1)
    machine.local.process.send_signal(signal.SIGSTOP)  # so that it cannot record the write
    machine.copy("old")
    machine.write()
    machine.local.end(signal.SIGKILL)
    if is_copy:
        machine.remove("infra1")
        shutil.move(machine.cwd / "old" / "infra1.etcd", machine.data)
    assert ("Writes may be missing" in machine.repair()) == is_copy


@pytest.mark.long
def test_writes_after_a_killed_rebuild_survive_the_next_repair(started):
    machine = started()
    machine.remove(*machine.own)
    repair = machine.begin_repair()
    assert repair.prints("Restored")
    size = (log := machine.data / "infra3.log").stat().st_size
    wait_until(lambda: log.stat().st_size > size or not repair.runs, WAIT_S, "the members start")
    machine.local.process.send_signal(signal.SIGSTOP)
    machine.write()
    machine.local.end(signal.SIGKILL)
    repaired_without_rebuild(machine)


@pytest.mark.long
def test_a_taken_port_stops_a_repair_before_its_first_change(started):
    machine = started()
    before = machine.members()
    machine.remove("infra3")
    assert machine.local.prints("infra3 lost")
    with socket.create_server(("127.0.0.1", machine.own["infra3"] + 1)):
        assert "another program listens" in machine.repair()
    assert machine.members() == before
    assert not list(machine.data.glob("backup-*"))


@pytest.mark.long
def test_a_cluster_with_a_corrupt_alarm_is_repaired_as_advised(started):
    machine = started()
    alarm = {"memberID": machine.members()["infra3"].ID, "alarm": rpc_pb2.CORRUPT}
    with machine.client() as client:
        client.call("Maintenance/Alarm", rpc_pb2.AlarmRequest(action="ACTIVATE", **alarm))
    assert "alarm disarm" in machine.repair()
    machine.remove("infra3")
    assert "Replaced infra3" in machine.repair()
    with machine.client() as client:
        client.call("Maintenance/Alarm", rpc_pb2.AlarmRequest(action="DEACTIVATE", **alarm))
    repaired_without_rebuild(machine)


@pytest.mark.long
def test_no_rollback_leaves_a_serving_quorum_of_added_members_behind(started):
    machine = started(1, added=["m1", "m2"])
    machine.save_snapshot()
    assert machine.run("fault", "--data-dir=d", "rollback", "saved", "--yes").prints(
        "second cluster"
    )
    assert machine.write("m1") in machine.stored_keys()


def restore_by_hand(machine):
    peers = {name: f"http://127.0.0.1:{port + 1}" for name, port in machine.own.items()}
    for name, url in peers.items():
        with contextlib.suppress(FileNotFoundError):
            (machine.data / f"{name}.etcd").rename(machine.cwd / f"{name}.before")
        words = [
            f"--name={name}",
            f"--data-dir=d/{name}.etcd",
            f"--initial-advertise-peer-urls={url}",
        ]
        words.append(f"--initial-cluster={','.join(map('='.join, peers.items()))}")
        assert machine.run("snapshot", "restore", "saved", *words).process.wait(WAIT_S) == 0


@pytest.mark.long
def test_an_outlived_rescue_does_not_block_a_restore_by_hand(started):
    machine = started()
    machine.remove("infra3")
    assert machine.local.prints("infra3 lost")
    machine.write("infra1")
    machine.save_snapshot()
    machine.local.end()
    restore_by_hand(machine)
    machine.start()
    assert machine.stored_keys() >= machine.acknowledged


@pytest.mark.long
def test_the_record_follows_a_restore_that_a_heal_starts(started):
    machine = started(1)
    machine.save_snapshot()
    machine.fault("kill", "infra1")
    restore_by_hand(machine)
    machine.fault("heal")
    machine.write()
    machine.local.end()
    machine.remove("infra1")
    (machine.cwd / "infra1.before").rename(machine.data / "infra1.etcd")
    assert "Writes may be missing" in machine.repair()


@pytest.mark.long
@pytest.mark.parametrize("put_back", ["away", "old/infra1.etcd"])
def test_a_heal_refuses_an_old_copy_but_not_a_directory_that_was_away(started, put_back):
    machine = started(1)
    machine.copy("old")
    with machine.client() as client:
        client.add_user("without-a-revision", PASSWORD)
    machine.fault("kill", "infra1")
    (machine.data / "infra1.etcd").rename(machine.cwd / "away")
    assert machine.local.prints("infra1 has no data")
    (machine.cwd / put_back).rename(machine.data / "infra1.etcd")
    if put_back != "away":
        advice = machine.fault("heal", code=1).splitlines()[-1].rpartition("kvstore ")[2]
        assert not machine.try_write()
        assert machine.run(*shlex.split(advice)).prints("All members serve")
    machine.fault("heal")
    with machine.client() as client:  # only a cluster that has lost writes skips revisions
        assert (client.get(machine.write()).header.revision > FIXED_BUMP) == (put_back != "away")


@pytest.mark.parametrize(
    "put_back",
    [
        pytest.param("old", marks=pytest.mark.medium),
        pytest.param("nothing", marks=pytest.mark.long),
        pytest.param("from before a restore", marks=pytest.mark.long),
    ],
)
def test_a_start_that_knows_of_missing_writes_serves_only_after_a_yes(started, put_back):
    machine = started(1)
    machine.save_snapshot()
    machine.copy("old")
    with machine.client() as client:
        revision = client.put("last", "1").header.revision
    wait_until(lambda: Record(machine.data).last_seen.revision == revision, WAIT_S, "it is noted")
    machine.local.end()
    if put_back == "from before a restore":
        restore_by_hand(machine)
        machine.start()
        machine.local.end()
    machine.remove("infra1")
    if put_back != "nothing":
        shutil.move(machine.cwd / "old" / "infra1.etcd", machine.data)
    log = (machine.data / "infra1.log").read_bytes()
    assert not machine.launch().prints("Ctrl-C stops")
    assert "writes may be missing" in machine.local.text
    assert (machine.data / "infra1.log").read_bytes() == log, "the member has run"
    advice = machine.local.text.splitlines()[-1].rpartition("kvstore ")[2]
    machine.local = machine.run(*shlex.split(advice))
    assert machine.local.prints("Ctrl-C stops")
    assert "last" not in machine.stored_keys()


@pytest.mark.long
def test_a_heal_that_cannot_regain_the_quorum_advises_a_repair_that_works(started):
    machine = started()
    machine.fault("kill", *machine.own)
    for name in ("infra1", "infra2"):
        (machine.data / f"{name}.etcd/member/snap/db").write_text("damaged")
    assert "still down: infra1 infra2" in machine.fault("heal", code=1)
    assert "All members serve" in machine.repair()


@pytest.mark.long
@pytest.mark.parametrize("like_rsync", [[], ["--remove-destination"]])
def test_files_that_are_put_back_in_place_with_their_times_are_noticed(started, like_rsync):
    machine = started()
    machine.copy("old")
    size = (database := machine.data / "infra1.etcd/member/snap/db").stat().st_size
    wait_until(lambda: machine.write() and database.stat().st_size > size, WAIT_S, "it commits")
    subprocess.run(
        "chmod -R go-w d/*.etcd && cp -al d/infra1.etcd links",
        shell=True,
        cwd=machine.cwd,
        check=True,
    )
    assert "lost" not in repaired_without_rebuild(machine)
    shutil.rmtree(machine.cwd / "links")
    subprocess.run(["cp", "-a", *like_rsync, "old/infra1.etcd", "d"], cwd=machine.cwd, check=True)
    assert "Replaced infra1" in repaired_without_rebuild(machine)


@pytest.mark.long
@pytest.mark.parametrize("is_overwritten", [True, False])
def test_a_slow_copy_in_place_is_noticed_once_it_crashes_the_member(started, is_overwritten):
    machine = started()
    machine.copy("old")
    machine.write("infra1")
    os.chmod(machine.data / "infra1.etcd/member/snap/identity", 0o600)  # a copy may begin here
    repaired_without_rebuild(machine)
    os.kill(pid := machine.pids()["infra1"], signal.SIGSTOP)
    for part in ("wal", "snap/db") if is_overwritten else ():
        old = f"old/infra1.etcd/member/{part}"
        subprocess.run(
            ["cp", "-RT", old, f"d/infra1.etcd/member/{part}"], cwd=machine.cwd, check=True
        )
    os.kill(pid, signal.SIGBUS)
    os.kill(pid, signal.SIGCONT)
    assert machine.local.prints("infra1 (lost its directory|.* was killed by SIGBUS)")
    assert ("Replaced infra1" in repaired_without_rebuild(machine)) == is_overwritten


@pytest.mark.long
def test_wrong_options_are_refused_although_their_file_is_lost(started):
    machine = started(2)
    machine.local.end()
    (machine.data / "local.json").unlink()
    for wrong in ("--size=1", "--tls"):
        assert "use the same --size" in machine.repair(wrong)
    repaired_without_rebuild(machine)


@pytest.mark.long
def test_damage_to_a_killed_member_is_reported_until_it_is_repaired(started):
    machine = started(1)
    machine.fault("kill", "infra1")
    (machine.data / "infra1.etcd/member/snap/identity").write_text("damaged")
    machine.local.process.send_signal(signal.SIGUSR1)
    assert machine.local.prints("identity file. To replace it")
    machine.repair()
    assert machine.local.prints("runs again")
    machine.local.end()
    assert machine.local.text.count("To replace it") == 1


@pytest.mark.medium
def test_the_record_follows_the_writes(started):
    machine = started(1)
    with machine.client() as client:
        revision = client.put("last", "1").header.revision
    wait_until(lambda: Record(machine.data).last_seen.revision == revision, WAIT_S, "it is noted")


@pytest.mark.long
def test_a_lagging_member_restarts_without_a_warning_while_the_others_stay_paused(started):
    machine = started()
    machine.fault("kill", "infra3")
    with machine.client("infra1") as client:
        revision = client.get(machine.write("infra1")).header.revision
    wait_until(lambda: Record(machine.data).last_seen.revision >= revision, WAIT_S, "it is noted")
    for name in ("infra1", "infra2"):
        machine.fault("pause", name)
    assert machine.fault("restart", "infra3").endswith(
        "/d\nInjected: restart infra3 (hit 1 member)\n"
    )
    assert len(re.findall(r"pause infra\d +active", machine.fault("list"))) == 2


@pytest.mark.medium
@pytest.mark.parametrize(("how", "crashes"), [("-a", False), ("-a", True), ("-R", True)])
def test_a_log_that_is_put_back_before_the_supervisor_looks_again_gets_a_warning(
    started, how, crashes
):
    machine = started(1)
    machine.local.process.send_signal(signal.SIGSTOP)
    machine.copy("old")
    machine.write()
    # With these two, the member would notice the copy itself, or crash.
    (machine.cwd / "old/infra1.etcd/member/snap/db").unlink()
    (machine.cwd / "old/infra1.etcd/member/snap/db-lock").unlink()
    subprocess.run(["cp", how, "old/infra1.etcd", "d"], cwd=machine.cwd, check=True)
    if crashes:
        os.kill(pid := machine.pids()["infra1"], signal.SIGBUS)
        state = ["ps", "-o", "stat=,nlwp=", "-p", str(pid)]
        wait_until(
            lambda: re.match(rb"Z\S* +1$", subprocess.check_output(state)), WAIT_S, "it ends"
        )
    machine.local.process.send_signal(signal.SIGCONT)
    assert "overwritten while in use" in machine.repair()
