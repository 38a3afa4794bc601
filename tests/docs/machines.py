"""Runs a deployment of docs/machines.md in network namespaces, which needs a process of its own:
``python -m tests.docs.machines page|compose|statefulset DIRECTORY``. It ends with all it started.
"""

import json
import os
import re
import shutil
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import yaml

from kvstore.client import Client
from kvstore.cluster.credentials.certs import Folder, make_certificates
from kvstore.cluster.credentials.rotation import STEPS
from kvstore.cluster.processes.launch import wait_until
from kvstore.cluster.proxies.links import unshare
from kvstore.cluster.proxies.links.namespaces import Namespaces
from kvstore.system.clock import utc_now
from kvstore.tls.certificates import YEAR
from tests.docs import backup_jobs
from tests.docs.pages import ROOT, blocks, commands
from tests.docs.terminal import BIN, HANG_S, check

STAND_INS = """
ssh() { (cd "hosts/$1" && "${@:2}"); }
scp() { local to=${@: -1}; cp "${@:1:$#-1}" "hosts/${to/://}"; }
sudo() { local words=("${@:3}"); "${words[@]/\\/etc\\/kvstore\\/tls/certs}"; }
"""
DOCKERFILE = (ROOT / "Dockerfile").read_text()


class Host:
    def __init__(self, network, number):
        self.inside, self.address = network.place(number).inside, f"10.0.0.{number + 1}"
        self.home = Path("hosts", self.address).absolute()
        self.home.mkdir(parents=True)

    def start(self, command, **variables):
        with (self.home / "log").open("w") as log:
            self.process = subprocess.Popen(
                [*self.inside, "bash", "-c", f"exec env {command}"],
                cwd=self.home,
                env=os.environ | variables,
                stdout=log,
                stderr=log,
            )

    def logs(self, text):
        log = self.home / "log"
        wait_until(lambda: text in log.read_text() or self.process.poll() is not None, HANG_S, text)
        assert text in log.read_text(), log.read_text()

    def stop(self):
        self.process.terminate()
        assert self.process.wait() == 0

    def lose_the_disk(self):
        self.process.kill()
        self.process.wait()
        shutil.rmtree(self.home / "data")

    def passes(self, *command):
        return not subprocess.run([*self.inside, *command], capture_output=True).returncode


def shell(script):
    return subprocess.check_output(["bash", "-ec", STAND_INS + script], text=True)


def block(words):
    """Return the page's one block of commands that has these words."""
    [found] = [each for each in blocks("docs/machines.md") if words in each.text]
    return found


def follow(words, exports=""):
    """Run the commands of a block and compare their output. Return that of the last."""
    for command in commands(block(words)):
        if command.text.startswith("export"):
            exports += f"{command.text}\n"
        printed = shell(f"{exports}{command.text} 2>&1")
        check(command, printed, 0)
    return printed


def unit_variables(words, host):
    """Return what a block writes to the unit's file. The host's home stands in for its paths."""
    text = block(words).text.replace("/etc/kvstore/tls", f"{host.home}/certs")
    text = text.replace("/var/lib/kvstore", str(host.home))
    return dict(re.findall(r"(?m)^(ETCD_\w+)=(.*)", text.replace("$host", host.address)))


def restore(host, variables, snapshot):
    """Run restore.sh as the page does, and return the ended process."""
    command = ["sh", "-c", (ROOT / "docs/restore.sh").read_text()]
    return subprocess.run(command, env=os.environ | variables, input=snapshot, capture_output=True)


def page(hosts):
    exports = "".join(f"{each.text}\n" for each in commands(block("user add"))[:2])
    printed = follow("kvstore certs --hosts")
    shell(block("scp ").text.replace("10.0.0.3; do", "10.0.0.3 10.0.0.4; do"))
    starts = re.findall(r"On .*:\n\n +(kvstore server(?:.*\\\n)*.*\n)", printed)
    assert starts[0] == block("--initial-cluster=").text
    for host, command in zip(hosts[:3], starts, strict=True):
        host.start(command)
    for host in hosts[:3]:
        host.logs("ready to serve")
    shell(printed.partition("as root:")[2])
    follow("user add")
    units = {host: unit_variables("useradd", host) for host in hosts[:3]}
    for host, variables in units.items():
        host.stop()
        host.start("kvstore server", **variables)
        host.logs("ready to serve")
    change_certificates(exports)
    hosts[3].start(block("--join=").text)
    hosts[3].logs("and votes")
    hosts[2].lose_the_disk()
    backup_jobs.run_service(hosts[0])
    hosts[2].start("kvstore server", **units[hosts[2]] | unit_variables("tee -a", hosts[2]))
    hosts[2].logs("and votes")
    assert "hello" in shell(f"{exports}kvstore get greeting --endpoints https://10.0.0.3:2379")
    assert shell(f"{exports}kvstore member list").count(", false\n") == 4
    follow('"10.0.0.4" {print', exports)
    assert hosts[3].process.wait(HANG_S) == 0
    follow("$ kvstore snapshot save backup.db", exports)
    shell(f"{exports}kvstore put greeting later")
    go_back(units, Path("backup.db").read_bytes())
    assert "hello" in shell(f"{exports}kvstore get greeting")


def change_certificates(exports):
    """Renew the certificates and replace the CA. No write may fail, each on a new connection."""
    copying = block("copy_certs()").text.replace("10.0.0.3; do", "10.0.0.3 10.0.0.4; do")
    definitions = exports + copying.removesuffix("copy_certs\n")
    folder = Folder(Path("certs"))
    make_certificates(folder, folder.hosts(), ["root"], utc_now() - 0.99 * YEAR, force=True)
    shell(copying)
    old = Folder(Path(shutil.copytree("certs", "old")))
    written, done = [], threading.Event()

    def write():
        for number in range(100_000):
            with Client(f"https://10.0.0.{number % 3 + 1}:2379", tls=folder.of_user("root")) as c:
                written.append(c.put("count", str(number)))
            if done.wait(0.02):
                return

    def write_everywhere():
        enough = len(written) + 4
        wait_until(lambda: len(written) >= enough or writer.done(), HANG_S, "writes")

    with ThreadPoolExecutor() as pool:
        writer = pool.submit(write)
        try:
            follow("Warning:", exports)
            shell(copying)
            assert "Warning" not in shell(f"{exports}kvstore status")
            for step in STEPS:
                follow(f"certs --rotate-ca={step}", definitions)
                write_everywhere()
        finally:
            done.set()
        writer.result()
    shutil.copy("certs/ca.crt", old.path)
    as_before = " ".join(old.client_flags("root"))
    health = f"kvstore endpoint health {as_before} --dial-timeout=2s --command-timeout=2s"
    assert shell(f"{exports}{health} 2>&1 || true").count("is unhealthy") == 3


def go_back(units, snapshot):
    """Restore all hosts, after two mistakes that must change nothing."""
    for host, variables in units.items():
        before = sorted(host.home.iterdir())
        assert b"is running" in restore(host, variables, snapshot).stderr
        host.stop()
        assert restore(host, variables, snapshot[:-1]).returncode
        assert sorted(host.home.iterdir()) == before
    for host, variables in units.items():
        done = restore(host, variables, snapshot)
        assert done.returncode == 0, done.stderr
        assert list(host.home.glob("data.before-*/member/snap/db"))
        host.start("kvstore server", **variables)
    for host in units:
        host.logs("ready to serve")


def name_hosts(names):
    lines = [f"{address} {name}\n" for name, address in {"localhost": "127.0.0.1", **names}.items()]
    Path("names").write_text("".join(lines))
    subprocess.run(["mount", "--bind", "names", "/etc/hosts"], check=True)


def instruction(name):
    return json.loads(re.search(rf"(?m)^{name} (?:--[^\[]*CMD )?(\[.*)", DOCKERFILE)[1])


def run_image(host, variables):
    """Start the image's command with its variables. The host's home is the volume."""
    own = dict(re.findall(r"(?m)^ENV ((?:ETCD|KVSTORE)\w+)=(.*)", DOCKERFILE))
    own["ETCD_DATA_DIR"] = own["ETCD_DATA_DIR"].replace("/var/lib/kvstore", str(host.home))
    host.start(" ".join(instruction("ENTRYPOINT") + instruction("CMD")), **own | variables)


def compose(hosts):
    services = yaml.safe_load((ROOT / "docs/compose.yaml").read_text())["services"]
    name_hosts({name: host.address for name, host in zip(services, hosts, strict=False)})
    check, variables = instruction("HEALTHCHECK"), [s["environment"] for s in services.values()]
    run_image(hosts[0], variables[0])
    hosts[0].logs("serving metrics")
    assert not hosts[0].passes(*check), "there is no quorum yet"
    for host, own in zip(hosts[1:], [*variables[1:], {}], strict=True):  # the last is by itself
        run_image(host, own)
    for host in hosts:
        host.logs("ready to serve")
        wait_until(lambda host=host: host.passes(*check), HANG_S, "the health check passes")
    assert shell("kvstore endpoint health --cluster --endpoints m2").count("is healthy") == 3
    alone = hosts[3]
    alone.stop()
    assert not alone.passes(*check)
    (alone.home / "config.yaml").write_text("data-dir: data")
    run_image(alone, {"ETCD_CONFIG_FILE": "config.yaml"})
    wait_until(lambda: alone.passes(*check), HANG_S, "the check passes without the metrics port")


def statefulset(hosts):
    *_, found = yaml.safe_load_all((ROOT / "docs/statefulset.yaml").read_text())
    [container] = found["spec"]["template"]["spec"]["containers"]
    pods = {f"kvstore-{number}": host for number, host in enumerate(hosts)}
    names = {f"{pod}.{found['spec']['serviceName']}": host.address for pod, host in pods.items()}
    name_hosts(names | {"kvstore": hosts[0].address})

    def start(pod, **more):
        variables = {each["name"]: each.get("value", pod) for each in container["env"]}
        expanded = {name: text.replace("$(ETCD_NAME)", pod) for name, text in variables.items()}
        run_image(pods[pod], expanded | more)

    def probe(host, kind):
        get = container[kind]["httpGet"]
        url = f"http://{host.address}:{get['port']}{get['path']}"
        return host.passes(sys.executable, "-c", f"import urllib.request as r; r.urlopen('{url}')")

    start("kvstore-0")
    hosts[0].logs("serving metrics")
    assert probe(hosts[0], "livenessProbe") and not probe(hosts[0], "readinessProbe")
    for pod in ("kvstore-1", "kvstore-2"):
        start(pod)
    for host in hosts[:3]:
        host.logs("ready to serve")
    later = dict(re.findall(r"(ETCD\w+)=(\S+)", block("kubectl set env").text))
    hosts[2].lose_the_disk()
    for pod in ("kvstore-2", "kvstore-3"):
        start(pod, **later)
    for host in hosts[2:]:
        host.logs("and votes")
        wait_until(lambda host=host: probe(host, "readinessProbe"), HANG_S, "it is ready")
    assert shell("kvstore member list --endpoints kvstore:2379").count(", false\n") == 4
    backup_jobs.run_cronjob(hosts[3], instruction("ENTRYPOINT"))


if __name__ == "__main__":
    unshare.enter()
    subprocess.run(["mount", "-t", "tmpfs", "tmpfs", "/dev/shm"], check=True)  # for health sockets
    os.chdir(sys.argv[2])
    os.environ["PATH"] = f"{BIN}:{os.environ['PATH']}"
    os.environ |= {"ETCDCTL_DIAL_TIMEOUT": "60s", "ETCDCTL_COMMAND_TIMEOUT": "60s"}
    network = Namespaces()
    scenario = {"page": page, "compose": compose, "statefulset": statefulset}[sys.argv[1]]
    scenario([Host(network, number) for number in range(4)])
    print("done")
