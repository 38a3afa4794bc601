"""Drawn histories, damage and kills of the repair, on real processes.

The oracle is the clients' record of acknowledged writes. ``REPAIR_SEEDS=100-159`` draws others.
"""

import contextlib
import os
import random
import re
import shutil
import signal
import subprocess
import threading
import time

import pytest

from kvstore.api.errors import MEMBER_NOT_FOUND
from kvstore.cluster.credentials.rpc_errors import ignoring, retry
from tests.cli.repair.machine import PASSWORD, WAIT_S, Machine

pytestmark = pytest.mark.long

FIRST, LAST = map(int, os.environ.get("REPAIR_SEEDS", "0-7").split("-"))
REPLACED = {
    "remove": "rm -r {own}",
    "empty": "rm -r {own}/*",
    "file": "rm -r {own} && echo notes > {own}",
    "no-log": "rm -r {own}/member/wal",
    "no-database": "rm {own}/member/snap/db",
    "no-identity": "rm {own}/member/snap/identity",
    "old": "rm -r {own} && cp -R ../old/{own} .",
    "foreign": "rm -r {own} && cp -R ../foreign/{own} .",
    "clone": "rm -r {own} && cp -R ../old/{other} {own}",
    "overwrite": "cp -R ../old/{own} .",
    "each-file": "cp -a --remove-destination ../old/{own} .",
    "overwrite-with-times": "cp -a ../old/{own} .",
}
CORRUPTED = {
    "old-database": "cp ../old/{own}/member/snap/db {own}/member/snap",
    "old-log": "cp ../old/{own}/member/wal/*.wal {own}/member/wal",
    "foreign-database": "cp ../foreign/{own}/member/snap/db {own}/member/snap",
    "short-database": "truncate -s 9000 {own}/member/snap/db",
    "short-log": "truncate -s 900 {own}/member/wal/*.wal",
    "bad-value": "LC_ALL=C sed -i 's/to look for/to lock for/g' {own}/member/snap/db",
    "bad-entry": "LC_ALL=C sed -i 's/to look for/to lock for/g' {own}/member/wal/*.wal",
    "bad-identity": "echo '[' > {own}/member/snap/identity",
}
"""These come with a crash, because a member that runs on would notice them at any later time."""
DAMAGE = REPLACED | CORRUPTED


def live_through_history(machine, draw):
    voters = [f"m{i}" for i in range(draw.choice([0, 0, 1, 2, 2]))]
    events = [*voters, "copy", *(e for e in ("users", "restart") if draw.random() < 0.4)]
    draw.shuffle(events)
    events += draw.choice([[], [], [], ["learner"], ["unstarted learner"]])
    if len(machine.own) > 1 and len(machine.own) + len(voters) > 2:
        events += draw.choice([[], ["lag"], ["lag"], ["removal"]])
    print("history:", events)
    machine.start()
    for event in events:
        machine.write()
        if event == "copy":
            machine.copy("old")
        elif event == "users":
            machine.enable_authentication()
        elif event == "restart":
            machine.local.end()
            machine.start()
        elif event == "lag":
            machine.fault("kill", draw.choice(list(machine.own)))
        elif event == "removal":
            remove_member(machine, list(machine.own)[-1])
        else:
            machine.add(event, learner="learner" in event, starts="unstarted" not in event)
    machine.write()


def remove_member(machine, name):
    member_id = machine.members()[name].ID
    with machine.client("infra1") as client:

        def remove():
            with ignoring(MEMBER_NOT_FOUND):
                client.remove_member(member_id)

        retry(remove, WAIT_S, f"{name} is removed")
    assert machine.local.prints(f"{name} was removed")


def damage(machine, draw, kinds):
    ending = draw.choice([None, None, signal.SIGTERM, signal.SIGKILL])
    fates = {
        name: draw.choice(["runs", "runs", "runs", "stops", "is lost"]) for name in machine.added
    }
    print("damage:", kinds, ending, fates)
    if ending:
        machine.local.end(ending)
    elif crashed := [name for name, kind in kinds.items() if kind in CORRUPTED]:
        machine.run("fault", "--data-dir=d", "kill", *crashed).process.wait(WAIT_S)
    for name in (name for name, fate in fates.items() if fate != "runs"):
        machine.added[name].end(signal.SIGKILL)
        if fates[name] == "is lost":
            del machine.added[name]
    for name, kind in kinds.items():
        line = DAMAGE[kind].format(
            own=f"{name}.etcd", other=f"{draw.choice(list(machine.own))}.etcd"
        )
        subprocess.run(line, shell=True, cwd=machine.data, check=True)


def kill_a_repair(machine, draw, login):
    lines, delay_s = draw.randint(1, 7), draw.choice([0, 0, 0.1, 0.5, 2]) * draw.random()
    number = draw.choice([signal.SIGKILL, signal.SIGKILL, signal.SIGKILL, signal.SIGINT])
    command = machine.begin_repair(variables=login)
    command.prints(rf"(.*\n){{{lines}}}|All members serve")
    time.sleep(delay_s)  # the moment is part of the draw
    machine.local.end(number)
    command.process.wait(WAIT_S)
    print("killed:", number.name, "after", command.text.splitlines()[-1:])


def repair_as_advised(machine, login):
    """Repair, and follow each refusal's advice. Return the members that were declared gone."""
    words, gone = [], []
    for _ in range(4):
        text = machine.repair(*words, variables=login)
        if "All members serve" in text:
            return gone
        print("refused:", reason := text.splitlines()[-1])
        stopped = [
            name for name, added in machine.added.items() if not added.runs and name in reason
        ]
        if "no member is left" in machine.local.text or "no cluster runs" in text:
            # The damage has crashed the last member, so the next attempt is `local --repair`.
            assert machine.local.process.wait(WAIT_S) == 1
            assert "no member is left" in machine.local.text
        elif "pass --user" in reason:
            words.append(f"--user=root:{PASSWORD}")
        elif found := re.search(r"(\w+) has the newest data, which", reason):
            machine.added[found[1]].end()
            shutil.copytree(machine.cwd / f"{found[1]}.etcd", machine.data / f"{found[1]}.etcd")
        elif stopped and "Start " in reason:
            for name in stopped:
                machine.start_added(name)
        elif found := re.search(r"--gone=(\S+)", reason):
            words.append(found[0])
            gone = found[1].split(",")
        elif found := re.search(r"member remove (\w+)", reason):
            if not machine.local.runs:
                machine.launch().prints("Ctrl-C stops")
            with machine.client(*machine.ports.keys() - {"learner"}) as client:
                client.remove_member(int(found[1], 16))
        else:
            pytest.fail(f"the refusal has no advice: {text}")
    pytest.fail("the advice goes in a circle")


@contextlib.contextmanager
def writing(machine, seed):
    """Write through all members, local and added, for as long as the block runs."""
    done, draw = threading.Event(), random.Random(seed)

    def write():
        while not done.wait(0.05):
            machine.try_write(draw.choice(list(machine.ports)), timeout_s=0.3)

    (thread := threading.Thread(target=write)).start()
    try:
        yield
    finally:
        done.set()
        thread.join()


@pytest.mark.parametrize("seed", range(FIRST, LAST + 1))
def test_a_repair_leaves_one_cluster_with_every_write_or_says_what_may_be_missing(tmp_path, seed):
    draw = random.Random(seed)
    options = [option for option in ("--tls", "--faults") if draw.random() < 0.25]
    with contextlib.closing(
        Machine(tmp_path, draw.choice([1, 1, 2, 3, 3, 3, 5]), *options)
    ) as machine:
        hit = draw.sample(list(machine.own), draw.randint(1, len(machine.own)))
        kinds = {name: draw.choice([*DAMAGE, "remove", "remove", "old"]) for name in hit}
        if any("foreign" in kind for kind in kinds.values()):
            machine.start()
            with machine.client() as client:
                for _ in range(draw.choice([1, 100])):
                    client.put("foreign", "1")
            machine.local.end()
            machine.data.rename(tmp_path / "foreign")
        live_through_history(machine, draw)
        added = {
            name: each.ID for name, each in machine.members().items() if name not in machine.own
        }
        login = draw.choice([{}, {"ETCDCTL_USER": f"root:{PASSWORD}"}])

        with writing(machine, seed) if draw.random() < 0.5 else contextlib.nullcontext():
            damage(machine, draw, kinds)
            running = [name for name, command in machine.added.items() if command.runs]
            if draw.random() < 0.75:
                kill_a_repair(machine, draw, login)
            gone = repair_as_advised(machine, login)

        said = "".join(each.text for each in machine.commands if "server" not in each.process.args)
        assert "Traceback" not in said
        is_warned = bool(re.search("Writes (may be|are) missing", said))
        for name in added.keys() - machine.members().keys():
            is_named = re.search(f"(drops|no further member).*({name}|{added[name]:x})", said)
            # A member that never ran is only an entry, which may be lost without any trace.
            assert is_named or (is_warned and name not in machine.ports)
        missing = machine.acknowledged - machine.stored_keys()
        print(f"result: rebuilt={'Creating new' in said} warned={is_warned} lost={bool(missing)}")
        if missing:
            assert is_warned
            kept = [path.parent for path in machine.data.glob("backup-*/*/member")]
            for path in [*kept, *(tmp_path / f"{name}.etcd" for name in running)]:
                assert not missing & machine.keys_in(path), f"{path} has missing writes"
        for name in machine.added.keys() - set(gone):
            if not machine.added[name].runs:
                machine.start_added(name)
        written = {machine.try_write(name, timeout_s=4) for name in machine.added} - {None}
        assert written | {machine.write()} <= machine.stored_keys(), "a second cluster takes writes"
        assert not [
            p for p in machine.data.iterdir() if re.search("repairing|rebuilt|rescued", p.name)
        ]
