"""Runs the commands of the backup service and the CronJob against the clusters of `machines`."""

import configparser
import os
import re
import shlex
import shutil
import subprocess
from pathlib import Path

import yaml

from tests.docs.pages import ROOT, blocks
from tests.docs.terminal import BIN, HANG_S

PAGE = "docs/backup.md"


def run(host, command, variables):
    words = [*host.inside, *command]
    environment = os.environ | variables
    return subprocess.run(words, env=environment, capture_output=True, text=True, timeout=HANG_S)


def saves(host, command, variables, folder):
    """Assert that a command adds one backup, which has the page's key."""
    before = set(folder.glob("*.db"))
    done = run(host, command, variables)
    assert done.returncode == 0, done.stderr
    [added] = set(folder.glob("*.db")) - before
    assert b"greeting" in added.read_bytes()


def run_service(host):
    """The cluster has TLS and users. The host's home stands in for the unit's paths."""

    def here(text):
        text = text.replace("/etc/kvstore/tls", f"{host.home}/certs")
        return text.replace("/opt/kvstore/bin", str(BIN)).replace("/var/lib", str(host.home))

    unit = configparser.ConfigParser(interpolation=None)
    unit.read_string(here((ROOT / "docs/kvstore-backup.service").read_text()))
    service = unit["Service"]
    [steps] = blocks(PAGE, "Under systemd")
    assert f"tee {service['EnvironmentFile']} " in steps.text
    for name in re.findall(r"~/kvstore/(\S+)", steps.text):
        assert (ROOT / name).is_file()
    for file in Path("certs").glob("client-root.*"):
        shutil.copy(file, host.home / "certs")
    variables = dict(re.findall(r"(?m)^(ETCDCTL_\w+)=(.*)", here(steps.text)))
    (folder := host.home / service["StateDirectory"]).mkdir()
    saves(host, shlex.split(service["ExecStart"]), variables, folder)


def run_cronjob(host, entrypoint):
    """Run the job without users, and then with them. A folder stands in for the volume."""
    claim, cronjob = yaml.safe_load_all((ROOT / "docs/cronjob.yaml").read_text())
    pod = cronjob["spec"]["jobTemplate"]["spec"]["template"]["spec"]
    [container], [volume] = pod["containers"], pod["volumes"]
    assert volume["persistentVolumeClaim"]["claimName"] == claim["metadata"]["name"]
    assert f"image: {container['image']}\n" in (ROOT / "docs/statefulset.yaml").read_text()
    (folder := host.home / "backups").mkdir()
    mounted = {container["volumeMounts"][0]["mountPath"]: str(folder)}
    command = [*entrypoint, *(mounted.get(word, word) for word in container["args"])]
    variables = {each["name"]: each["value"] for each in container["env"]}
    secret = container["envFrom"][0]["secretRef"]["name"]
    steps = blocks(PAGE, "In Kubernetes")[0].text
    [(name, login)] = re.findall(rf"generic {secret} --from-literal=(\w+)=(\S+)", steps)

    def kvstore(line):
        assert run(host, ["kvstore", *line.split()], variables).returncode == 0

    kvstore("put greeting hello")
    saves(host, command, variables, folder)
    for line in (f"user add {login}", "user add shop:password", "auth enable"):
        kvstore(line)
    saves(host, command, variables | {name: login}, folder)
    denied = run(host, command, variables | {name: "shop:password"})
    assert (denied.returncode, "the role root" in denied.stderr) == (1, True), denied.stderr
