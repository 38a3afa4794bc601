"""A real use of each command. `test_installed` fails until a new command has one here."""

import json
import re
import urllib.request
from collections.abc import Iterator

from tests.harness.ports import free_base_port
from tests.package.environments import PROJECT, Environment

JEPSEN = "python -m jepsen"
VALID_OR_UNKNOWN = (0, 3)
"""Exit codes of a short run: it may have too few operations for a verdict."""
PATIENT = "--dial-timeout=60s --command-timeout=60s"
SHORT_SIM = f"{JEPSEN} sim --members=3 --clients=1 --chaos=2 --plain --files"


def advertised(user: Environment) -> Iterator[str]:
    """Yield every command and subcommand that a help text lists."""
    for program in (*PROJECT["project"]["scripts"], JEPSEN):
        usage = user.run(f"{program} --help")
        for names in re.findall(rf"^  {program} ([\w-]+(?: \| [\w-]+)*)", usage, re.MULTILINE):
            for name in names.split(" | "):
                synopsis = user.run(f"{program} {name} --help").partition("\n\n")[0]
                choices = re.search(r"([\w-]+(?:(?: \| |,)[\w-]+)+)}?\s+\.\.\.", synopsis)
                for choice in re.findall(r"[\w-]+", choices[1]) if choices else [""]:
                    yield f"{program} {name} {choice}".strip()


def use_the_store(user: Environment) -> None:
    """Write to a local cluster, back it up, and serve the backup. Both use TLS."""
    assert f"kvstore Version: {PROJECT['project']['version']}" in user.run("kvstore version")
    assert "kvstore" in user.run("kvstore completion bash")
    assert "usage: kvstore put" in user.run("kvstore help put")
    port = free_base_port()
    url, peer_url = f"https://127.0.0.1:{port}", f"http://127.0.0.1:{port + 1}"

    def flags(certs: str) -> str:
        pair = f"--cert={certs}/client-root.crt --key={certs}/client-root.key"
        return f"--endpoints={url} --cacert={certs}/ca.crt {pair} {PATIENT}"

    local = flags("local/certs")
    with user.running(
        f"kvstore local --size=1 --base-port={port} --tls --data-dir=local", "Ctrl-C"
    ):
        assert user.run(f"kvstore put {local} greeting hello") == "OK\n"
        assert json.loads(user.run(f"kvstore get {local} -w json greeting"))["count"] == 1
        with user.running(f"kvstore watch {local} --rev=1 greeting", "hello") as events:
            assert events.split() == ["PUT", "greeting", "hello"]
        assert user.run(f"kvstore status {local}").startswith("1 of 1 member serves")
        with user.running(f"kvstore ui {local}", "Ctrl-C") as greeting:
            address = re.findall(r"http://\S+", greeting)[0]
            with urllib.request.urlopen(address, timeout=60) as page:
                assert b"/static/main.js" in page.read()
        user.run(f"kvstore snapshot save {local} backup.db")
        assert "greeting" in user.run("kvstore log --data-dir=local")
        assert "hit 1 member" in user.run("kvstore fault restart leader --data-dir=local")
        assert user.run(f"kvstore del {local} greeting") == "1\n"
        assert "deleted\n- hello" in user.run(f"kvstore history {local} greeting")
        look_after(user, local)

    assert json.loads(user.run("kvstore snapshot status -w json backup.db"))["revision"] == 2
    member = {
        "data-dir": "restored",
        "initial-cluster": f"default={peer_url}",
        "initial-advertise-peer-urls": peer_url,
    }
    restore = " ".join(f"--{name}={value}" for name, value in member.items())
    user.run(f"kvstore snapshot restore backup.db {restore}")
    user.run("kvstore defrag --data-dir=restored")
    user.run("kvstore certs --dir=tls")
    listeners = {
        "listen-client-urls": url,
        "advertise-client-urls": url,
        "listen-peer-urls": peer_url,
        "client-transport-security": {"cert-file": "tls/server.crt", "key-file": "tls/server.key"},
    }
    user.write("member.yml", json.dumps(member | listeners))
    with user.running("kvstore server --config-file=member.yml", "ready to serve"):
        assert user.run(f"kvstore get {flags('tls')} greeting") == "greeting\nhello\n"


def look_after(user: Environment, flags: str) -> None:
    """Run the commands for leases, locks, space, members and users on a cluster of one."""
    user.write("keys.jsonl", '{"key": "a", "value": "1"}\n')
    user.run(f"kvstore import {flags} keys.jsonl")
    member = user.run(f"kvstore member list {flags}").partition(",")[0]
    for line, expected in {
        "export a": '"1"',
        "lease grant 60": "granted with TTL(60s)",
        "lock door true": "",
        "du": "history",
        "monitor --for 0.1": "calls in",
        "endpoint health": "is healthy",
        f"move-leader {member}": "Leadership transferred",
        "alarm list": "",
        "compaction 2": "compacted revision 2",
        "role add reader": "Role reader created",
        "user add ada:secret": "User ada created",
        "auth status": "Authentication Status: false",
    }.items():
        assert expected in user.run(f"kvstore {line} {flags}")
    assert "must end with an empty line" in user.run(f"kvstore txn {flags}", 3)
    with user.running(f"kvstore elect {flags} office ada", "\nada") as elected:
        assert elected.startswith("office/")


def inject_faults(user: Environment) -> None:
    """Run a simulation and a real cluster under faults."""
    assert "failed: none" in user.run(f"{SHORT_SIM} --seeds=2 --jobs=2")
    faults = "--seconds=2 --fault-seconds=0.5 --pause-seconds=0.5 --faults=kill"
    user.run(f"kvstore chaos --seed=1 {faults} --workloads=register --out=run", *VALID_OR_UNKNOWN)
    assert "linearizable" in (user.home / "run/report.html").read_text()
    program = f"--out=program -- sh -c 'kvstore get {PATIENT} a && kvstore put {PATIENT} a 1'"
    assert "lose-answer" in user.run(f"kvstore chaos --size=1 --faults=lose-answer {program}", 1)


def check_again(user: Environment) -> None:
    """Judge the history that `inject_faults` left."""
    user.run(f"{JEPSEN} check run --report=again.html", *VALID_OR_UNKNOWN)
    assert "linearizable" in (user.home / "again.html").read_text()


def ask_for_the_impossible(user: Environment) -> None:
    """Check that commands name what they lack."""
    for words, needed in {
        "power": "needs root",
        "chaos --network=namespaces": "need root",
    }.items():
        assert needed in user.run(f"{JEPSEN} {words}", 2)
    for line in (
        "kvstore certs --dir={}",
        "kvstore snapshot restore backup.db --data-dir={}/new",
        f"kvstore local --size=1 --base-port={free_base_port()} --data-dir={{}}/new",
        "kvstore chaos --out={}",
        JEPSEN + " check run --report={}/pyvenv.cfg",
    ):
        refusal = user.run(line.format(user.prefix), 1, 2)
        assert "permission" in refusal.lower() and str(user.prefix) in refusal, refusal
